//! Types for the queries that `skep stack deploy` makes before it changes anything.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{Labels, ServiceId, ServiceSpec};

/// The body of `POST /skep/stack/check`: the changes that a deployment would make, with the fields in the
/// order of those changes. The response is the list of errors. `N` is the body of a request that creates a
/// network.
#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct StackCheck<N> {
    pub networks: Vec<N>,
    /// The services to remove.
    pub removed: Vec<ServiceId>,
    /// The services to create or update. They refer to networks by name. Their networks, secrets and configs
    /// need not exist.
    pub services: Vec<ServiceSpec>,
}

/// The response to `GET /skep/stack/volumes`. Lists the local volumes that the swarm has no record of, such
/// as those of a Compose project.
#[derive(Default, Deserialize, Serialize)]
pub struct UnrecordedVolumes {
    pub volumes: Vec<UnrecordedVolume>,
    /// The names of all volumes of any driver: those on the nodes that responded, and those whose data or
    /// backup the swarm has recorded.
    pub known_names: BTreeSet<String>,
    /// The names of the nodes that did not respond.
    pub unreachable: Vec<String>,
}

#[derive(Deserialize, Serialize)]
pub struct UnrecordedVolume {
    pub name: String,
    /// The name of the volume's node.
    pub node: String,
    pub labels: Labels,
    /// Whether any container mounts the volume, including stopped containers.
    pub is_in_use: bool,
}

/// An entry in the response to `GET /skep/stack/records`: a local volume whose data the swarm has recorded on
/// one of its nodes.
#[derive(Deserialize, Serialize)]
pub struct RecordedVolume {
    pub name: String,
    /// The name of the volume's node, which may be down.
    pub node: String,
    /// The slots that use the volume, as `SERVICE.SLOT`.
    pub users: Vec<String>,
}
