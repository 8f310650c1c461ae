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

pub fn secret_or_config_dto(kind: SecretOrConfigKind, object: &SecretOrConfig) -> SecretOrConfigDto {
    let spec = object.spec.clone();
    SecretOrConfigDto {
        id: object.id.clone(),
        meta: MetaDto::from(&object.meta),
        spec: match kind {
            SecretOrConfigKind::Secret => SecretOrConfigSpec {
                data: Bytes::new(),
                ..spec
            },
            SecretOrConfigKind::Config => spec,
        },
    }
}
