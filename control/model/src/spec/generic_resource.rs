//! The JSON of generic resources, which users define with `dockerd --node-generic-resource`. A resource is an
//! amount (`SSD=3`) or one named item (`GPU=UUID-1`). `control/orchestrator/src/generic_resources.rs` assigns
//! resources to tasks.

use prost::Message;
use serde::{Deserialize, Serialize};

use crate::json::is_empty;

/// Either an amount (`SSD=3`) or one named item (`GPU=UUID-1`). Two named GPUs are two resources. Mirrors
/// `GenericResource` in swarmkit api/types.proto.
#[derive(Clone, PartialEq, Eq, Message, Deserialize, Serialize)]
#[serde(try_from = "GenericResourceJson", into = "GenericResourceJson")]
pub struct GenericResource {
    #[prost(string, tag = "1")]
    pub kind: String,
    #[prost(string, optional, tag = "2")]
    pub name: Option<String>,
    /// The amount, or 0 if the resource has a name.
    #[prost(int64, tag = "3")]
    pub amount: i64,
}

/// Mirrors `GenericResource` in moby api/types/swarm/task.go.
#[derive(Default, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase", default)]
struct GenericResourceJson {
    #[serde(skip_serializing_if = "Option::is_none")]
    named_resource_spec: Option<Resource<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    discrete_resource_spec: Option<Resource<i64>>,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(
    rename_all = "PascalCase",
    default,
    bound(deserialize = "V: Default + Deserialize<'de>")
)]
struct Resource<V: Default + PartialEq> {
    #[serde(skip_serializing_if = "is_empty")]
    kind: String,
    #[serde(skip_serializing_if = "is_empty")]
    value: V,
}

impl From<GenericResource> for GenericResourceJson {
    fn from(resource: GenericResource) -> GenericResourceJson {
        let GenericResource { kind, name, amount } = resource;
        match name {
            Some(value) => GenericResourceJson {
                named_resource_spec: Some(Resource { kind, value }),
                discrete_resource_spec: None,
            },
            None => GenericResourceJson {
                named_resource_spec: None,
                discrete_resource_spec: Some(Resource { kind, value: amount }),
            },
        }
    }
}

impl TryFrom<GenericResourceJson> for GenericResource {
    type Error = &'static str;

    /// If both an amount and a name are present, the amount wins, as in moby
    /// daemon/cluster/convert/service.go.
    fn try_from(json: GenericResourceJson) -> Result<GenericResource, &'static str> {
        match (json.discrete_resource_spec, json.named_resource_spec) {
            (Some(discrete), _) => Ok(GenericResource {
                kind: discrete.kind,
                name: None,
                amount: discrete.value,
            }),
            (None, Some(named)) => Ok(GenericResource {
                kind: named.kind,
                name: Some(named.value),
                amount: 0,
            }),
            (None, None) => Err("a generic resource needs a DiscreteResourceSpec or a NamedResourceSpec"),
        }
    }
}
