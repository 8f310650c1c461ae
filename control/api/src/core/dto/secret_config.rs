//! Builds the JSON for `docker secret inspect` and `docker config inspect`. A config includes its data, but a
//! secret does not.

use bytes::Bytes;
use serde::Serialize;
use skep_model::{Payload, PayloadKind, PayloadSpec, SecretOrConfigId};

use super::MetaDto;

#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct PayloadDto {
    #[serde(rename = "ID")]
    id: SecretOrConfigId,
    #[serde(flatten)]
    meta: MetaDto,
    spec: PayloadSpec,
}

pub fn payload_dto(kind: PayloadKind, payload: &Payload) -> PayloadDto {
    let spec = payload.spec.clone();
    PayloadDto {
        id: payload.id.clone(),
        meta: MetaDto::from(&payload.meta),
        spec: match kind {
            PayloadKind::Secret => PayloadSpec {
                data: Bytes::new(),
                ..spec
            },
            PayloadKind::Config => spec,
        },
    }
}
