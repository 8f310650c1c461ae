//! Builds the JSON for `docker secret inspect` and `docker config inspect`. A config includes its data, but a secret does not.

use bytes::Bytes;
use serde::Serialize;
use skep_model::{Payload, PayloadKind, PayloadSpec};

use super::MetaShape;

#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct PayloadShape {
    #[serde(rename = "ID")]
    id: String,
    #[serde(flatten)]
    meta: MetaShape,
    spec: PayloadSpec,
}

pub fn payload_shape(kind: PayloadKind, payload: &Payload) -> PayloadShape {
    let spec = payload.spec.clone();
    PayloadShape {
        id: payload.id.clone(),
        meta: MetaShape::from(&payload.meta),
        spec: match kind {
            PayloadKind::Secret => PayloadSpec {
                data: Bytes::new(),
                ..spec
            },
            PayloadKind::Config => spec,
        },
    }
}
