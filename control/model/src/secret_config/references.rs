//! A service's references to secrets and configs. A reference sets the target, UID, GID and mode of the file
//! in the container.
//!
//! In JSON, `Secrets` and `Configs` have different field names (moby api/types/swarm/secret.go
//! SecretReference, config.go ConfigReference).

use prost::Message;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use crate::id::SecretOrConfigId;
use crate::json::is_empty;

/// A service's use of a secret or config.
#[derive(Clone, PartialEq, Eq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct SecretOrConfigReference {
    #[prost(message, required, tag = "1")]
    pub id: SecretOrConfigId,
    #[prost(string, tag = "2")]
    pub name: String,
    #[prost(message, optional, tag = "3")]
    pub file: Option<FileTarget>,
    /// The revision of the content. The managers choose it, and the API does not show it.
    #[prost(uint64, tag = "4")]
    pub revision: u64,
}

impl SecretOrConfigReference {
    /// The id of the referenced content in a node's assignments. It depends on the revision, because a node
    /// needs two revisions of the same secret or config during an update.
    pub fn content_id(&self) -> String {
        match self.revision {
            0 => self.id.to_string(),
            revision => format!("{}.{revision}", self.id),
        }
    }
}

/// The file from which a container reads a secret or config.
#[derive(Clone, PartialEq, Eq, Message, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct FileTarget {
    /// A path or a file name. A plain file name is relative to /run/secrets for a secret, and to the root
    /// directory for a config.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The id of the user who owns the file. `uid` and `gid` are numbers, but the API has them as strings.
    #[prost(string, tag = "2")]
    #[serde(rename = "UID")]
    pub uid: String,
    #[prost(string, tag = "3")]
    #[serde(rename = "GID")]
    pub gid: String,
    /// The mode as Go's `os.FileMode`. The lowest nine bits are the permissions.
    #[prost(uint32, tag = "4")]
    pub mode: u32,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
struct ReferenceJson {
    #[serde(rename = "File", skip_serializing_if = "Option::is_none")]
    file: Option<FileTarget>,
    /// Present if the config is meant for the container runtime, not for the programs in the container.
    #[serde(rename = "Runtime", skip_serializing)]
    runtime: Option<IgnoredAny>,
    #[serde(rename = "SecretID", skip_serializing_if = "is_empty")]
    secret_id: SecretOrConfigId,
    #[serde(rename = "SecretName", skip_serializing_if = "is_empty")]
    secret_name: String,
    #[serde(rename = "ConfigID", skip_serializing_if = "is_empty")]
    config_id: SecretOrConfigId,
    #[serde(rename = "ConfigName", skip_serializing_if = "is_empty")]
    config_name: String,
}

/// Serializes references to secrets. Use it with `#[serde(with = "secrets")]`.
pub mod secrets {
    use serde::{Deserialize, Deserializer, Serializer};

    use super::{ReferenceJson, SecretOrConfigReference};

    pub fn serialize<S: Serializer>(
        list: &[SecretOrConfigReference],
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(list.iter().cloned().map(|reference| ReferenceJson {
            file: reference.file,
            secret_id: reference.id,
            secret_name: reference.name,
            ..ReferenceJson::default()
        }))
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Vec<SecretOrConfigReference>, D::Error> {
        let list = Vec::<ReferenceJson>::deserialize(deserializer)?;
        let reference = |json: ReferenceJson| SecretOrConfigReference {
            id: json.secret_id,
            name: json.secret_name,
            file: json.file,
            revision: 0,
        };
        Ok(list.into_iter().map(reference).collect())
    }
}

/// Serializes references to configs. Use it with `#[serde(with = "configs")]`.
pub mod configs {
    use serde::de::Error as _;
    use serde::{Deserialize, Deserializer, Serializer};

    use super::{ReferenceJson, SecretOrConfigReference};

    pub fn serialize<S: Serializer>(
        list: &[SecretOrConfigReference],
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(list.iter().cloned().map(|reference| ReferenceJson {
            file: reference.file,
            config_id: reference.id,
            config_name: reference.name,
            ..ReferenceJson::default()
        }))
    }

    /// The error messages match moby daemon/cluster/convert/container.go `configReferencesToGRPC`.
    pub fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Vec<SecretOrConfigReference>, D::Error> {
        let list = Vec::<ReferenceJson>::deserialize(deserializer)?;
        let reference = |json: ReferenceJson| match (&json.file, &json.runtime) {
            (None, None) => Err("either File or Runtime should be set"),
            (Some(_), Some(_)) => Err("cannot specify both File and Runtime"),
            _ => Ok(SecretOrConfigReference {
                id: json.config_id,
                name: json.config_name,
                file: json.file,
                revision: 0,
            }),
        };
        let list: Result<_, _> = list.into_iter().map(reference).collect();
        list.map_err(|reason| D::Error::custom(format!("invalid Config: {reason}")))
    }
}
