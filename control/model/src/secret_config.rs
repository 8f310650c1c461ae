//! The stored form of secrets and configs, which together are called payloads. `secret_config/references.rs`
//! defines how a service refers to them. `control/orchestrator/src/secret_config.rs` limits their names and
//! sizes.

use std::fmt;

use bytes::Bytes;
use prost::{Enumeration, Message};
use serde::{Deserialize, Serialize};

use crate::container::Driver;
use crate::json::{Labels, base64, is_empty};
use crate::object::Meta;

mod references;

pub use references::{FileTarget, PayloadReference, configs, secrets};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Enumeration)]
#[repr(i32)]
pub enum PayloadKind {
    Secret = 0,
    Config = 1,
}

impl PayloadKind {
    /// The kind's name in messages for users.
    pub fn as_str(self) -> &'static str {
        match self {
            PayloadKind::Secret => "secret",
            PayloadKind::Config => "config",
        }
    }
}

/// The spec of a secret or config. Mirrors the specs in moby api/types/swarm/secret.go and config.go. Only
/// the labels may change.
#[derive(Clone, PartialEq, Message, Deserialize, Serialize)]
#[prost(skip_debug)]
#[serde(rename_all = "PascalCase", default)]
pub struct PayloadSpec {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(btree_map = "string, string", tag = "2")]
    pub labels: Labels,
    #[prost(bytes = "bytes", tag = "3")]
    #[serde(with = "base64", skip_serializing_if = "is_empty")]
    pub data: Bytes,
    /// The templating driver. With `golang`, the data is a template that is expanded for each task.
    #[prost(message, optional, tag = "4")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub templating: Option<Driver>,
}

/// Leaves out the data, because debug output ends up in logs.
impl fmt::Debug for PayloadSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PayloadSpec({}, {} bytes)", self.name, self.data.len())
    }
}

/// A stored secret or config. The state has a separate map for each kind.
#[derive(Clone, PartialEq, Message)]
pub struct Payload {
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(message, required, tag = "2")]
    pub meta: Meta,
    #[prost(message, required, tag = "3")]
    pub spec: PayloadSpec,
}

#[derive(Clone, PartialEq, Message)]
pub struct CreatePayload {
    #[prost(enumeration = "PayloadKind", tag = "1")]
    pub kind: i32,
    #[prost(string, tag = "2")]
    pub id: String,
    #[prost(message, required, tag = "3")]
    pub spec: PayloadSpec,
}

#[derive(Clone, PartialEq, Message)]
pub struct UpdatePayload {
    #[prost(enumeration = "PayloadKind", tag = "1")]
    pub kind: i32,
    #[prost(string, tag = "2")]
    pub id: String,
    /// The version of the secret or config that the client read before this update.
    #[prost(uint64, tag = "3")]
    pub version: u64,
    /// The new spec. The name and the data cannot change, and the data may be omitted.
    #[prost(message, required, tag = "4")]
    pub spec: PayloadSpec,
}

#[derive(Clone, PartialEq, Message)]
pub struct RemovePayload {
    #[prost(enumeration = "PayloadKind", tag = "1")]
    pub kind: i32,
    #[prost(string, tag = "2")]
    pub id: String,
}

/// A secret or config that a node's tasks use. The node keeps this assignment only in memory.
#[derive(Clone, Message)]
#[prost(skip_debug)]
pub struct PayloadAssignment {
    #[prost(enumeration = "PayloadKind", tag = "1")]
    pub kind: i32,
    #[prost(string, tag = "2")]
    pub id: String,
    #[prost(bytes = "bytes", tag = "3")]
    pub data: Bytes,
    #[prost(string, tag = "4")]
    pub templating: String,
}

/// The key of a secret or config in [`crate::Assignments::payloads`].
pub fn payload_key(kind: PayloadKind, id: &str) -> String {
    format!("{}/{id}", kind.as_str())
}

/// Compares only the kind and id, which is cheap. Assignments are compared on every change of the swarm, and
/// the data of a secret or config never changes.
impl PartialEq for PayloadAssignment {
    fn eq(&self, other: &PayloadAssignment) -> bool {
        (self.kind, &self.id) == (other.kind, &other.id)
    }
}

impl fmt::Debug for PayloadAssignment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = self.kind().as_str();
        write!(
            f,
            "PayloadAssignment({kind} {}, {} bytes)",
            self.id,
            self.data.len()
        )
    }
}
