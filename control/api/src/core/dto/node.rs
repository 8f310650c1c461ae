//! The JSON of a node in `docker node ls` and `inspect`: state, resources, plugins and problems
//! (`Status.Message`). Also decides whether the node's certificate is shown as ready (`TLSStatus`).
//! `nodes.rs` decides whether a manager is reachable.

use serde::Serialize;
use serde_json::Value;
use skep_model::{NodeSpec, Platform, Resources, StringEnum};
use skep_orchestrator::network::connectivity;
use skep_orchestrator::{clock_skew, trusted_roots, unmigrated_nodes};

use super::cluster::tls_info;
use super::{Labels, MetaDto, is_empty};

#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct NodeDto<'a> {
    #[serde(rename = "ID")]
    id: String,
    #[serde(flatten)]
    meta: MetaDto,
    spec: NodeSpec,
    description: Description<'a>,
    status: Status,
    #[serde(skip_serializing_if = "Option::is_none")]
    manager_status: Option<ManagerStatus>,
    /// The role in which the swarm expects this node to join. Only set if the node was imported from Docker
    /// Swarm and is now allowed to join.
    #[serde(skip_serializing_if = "Option::is_none")]
    awaited_as: Option<&'static str>,
}

#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Description<'a> {
    #[serde(skip_serializing_if = "is_empty")]
    hostname: String,
    platform: Platform,
    resources: Resources,
    engine: EngineDescription,
    #[serde(rename = "TLSInfo")]
    tls_info: Option<&'a Value>,
}

#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "PascalCase")]
struct EngineDescription {
    #[serde(skip_serializing_if = "is_empty")]
    engine_version: String,
    #[serde(skip_serializing_if = "is_empty")]
    labels: Labels,
    #[serde(skip_serializing_if = "is_empty")]
    plugins: Vec<Plugin>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Plugin {
    #[serde(rename = "Type")]
    kind: String,
    name: String,
}

#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Status {
    state: &'static str,
    #[serde(skip_serializing_if = "is_empty")]
    message: String,
    #[serde(skip_serializing_if = "is_empty")]
    addr: String,
}

#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct ManagerStatus {
    #[serde(skip_serializing_if = "is_empty")]
    pub leader: bool,
    pub reachability: String,
    #[serde(skip_serializing_if = "is_empty")]
    pub addr: String,
}

/// A cache of the `TLSInfo` values that a node can have. Building a `TLSInfo` requires parsing a certificate,
/// which is too slow to repeat for each node in a list.
pub struct TlsInfos {
    root_digest: Vec<u8>,
    trusting: Value,
    /// The `TLSInfo` of a node that still trusts an old root, because it has not renewed its certificate
    /// since a rotation ended.
    outdated: Value,
    /// Only set while the root certificate is rotated. Holds the digest of the new root, and the `TLSInfo` of
    /// a node that already has a certificate from the new root.
    rotated: Option<(Vec<u8>, Value)>,
}

impl TlsInfos {
    pub fn new(cluster: &skep_model::Cluster) -> TlsInfos {
        let current = cluster.root_ca_cert.as_str();
        let rotation = cluster.root_rotation.as_ref();
        TlsInfos {
            root_digest: trusted_roots::digest(current),
            trusting: tls_info(current, current),
            outdated: tls_info("", current),
            rotated: rotation.map(|new| {
                (
                    trusted_roots::digest(&new.ca_cert),
                    tls_info(current, &new.ca_cert),
                )
            }),
        }
    }

    /// Returns the node's `TLSInfo`: the root that the node trusts, and the issuer of its certificate.
    /// `docker node ls` shows the TLS status as ready when both match the swarm's `TLSInfo`.
    fn for_node(&self, node: &skep_model::Node) -> &Value {
        match &self.rotated {
            Some((digest, info)) if *digest == node.issuer_digest => info,
            None if !node.trust_digest.is_empty() && node.trust_digest != self.root_digest => &self.outdated,
            _ => &self.trusting,
        }
    }
}

/// Describes the node's problems.
pub fn message(node: &skep_model::Node, overlaps: Vec<String>) -> String {
    let reported = (!node.message.is_empty()).then(|| node.message.clone());
    let clock = clock_skew::format_skew(node.clock_ahead_s).map(|text| format!("its clock is {text}"));
    let cut_off = node
        .is_isolated
        .then(|| connectivity::CUT_OFF_WARNING.to_string());
    let problems = reported.into_iter().chain(clock).chain(cut_off).chain(overlaps);
    let problems = problems.chain(skep_orchestrator::conditions::claims::describe(node));
    problems.collect::<Vec<_>>().join("; ")
}

/// Builds a node's JSON. `manager` is the Raft status of a manager node. `notes` are appended to the node's
/// message.
pub fn node_dto<'a>(
    node: &skep_model::Node,
    tls: Option<&'a TlsInfos>,
    manager: Option<ManagerStatus>,
    notes: Vec<String>,
) -> NodeDto<'a> {
    let description = node.description.clone().unwrap_or_default();
    let plugins = description.plugins.iter().filter_map(|text| {
        let (kind, name) = text.split_once('/')?;
        Some(Plugin {
            kind: kind.to_string(),
            name: name.to_string(),
        })
    });
    NodeDto {
        id: node.id.to_string(),
        meta: MetaDto::from(&node.meta),
        spec: node.spec.clone(),
        awaited_as: unmigrated_nodes::claimable_role(node).map(StringEnum::as_str),
        description: Description {
            hostname: description.hostname,
            platform: description.platform.unwrap_or_default(),
            resources: Resources {
                nano_cpus: description.nano_cpus,
                memory: description.memory,
                generic: description.generic,
            },
            engine: EngineDescription {
                engine_version: description.engine_version,
                labels: description.engine_labels,
                plugins: plugins.collect(),
            },
            tls_info: tls.map(|tls| tls.for_node(node)),
        },
        status: Status {
            state: node.state().as_str(),
            message: message(node, notes),
            addr: node.address.clone(),
        },
        manager_status: manager,
    }
}
