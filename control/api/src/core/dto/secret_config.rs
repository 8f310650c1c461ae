//! Builds the JSON for `docker secret inspect` and `docker config inspect`. A config includes its data, but a
//! secret does not.

use bytes::Bytes;
use serde::Serialize;
use skep_model::{SecretOrConfig, SecretOrConfigId, SecretOrConfigKind, SecretOrConfigSpec};

use super::MetaDto;

#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct SecretOrConfigDto {
    #[serde(rename = "ID")]
    id: SecretOrConfigId,
    #[serde(flatten)]
    meta: MetaDto,
    spec: SecretOrConfigSpec,
}

pub fn payload_dto(kind: SecretOrConfigKind, payload: &SecretOrConfig) -> SecretOrConfigDto {
    let spec = payload.spec.clone();
    SecretOrConfigDto {
        id: payload.id.clone(),
        meta: MetaDto::from(&payload.meta),
        spec: match kind {
            SecretOrConfigKind::Secret => SecretOrConfigSpec {
                data: Bytes::new(),
                ..spec
            },
            SecretOrConfigKind::Config => spec,
        },
    }
}
