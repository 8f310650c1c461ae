//! The data that DNS answers are made from: the clients, their networks, and the names of each network.
//! `agent/network/src/dns/core/container_table.rs` fills the table, and `core/lookup.rs` looks names up in
//! it.
//!
//! The agent edits the table through `Arc::make_mut`. So a query in progress keeps its version, and the weak
//! reference of a reply cache no longer matches.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::Arc;

use crate::core::bypass::Bypass;
use crate::core::egress::Egress;

/// All the data of one node's DNS server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Table {
    /// The clients that may send queries, by source address. A container on two networks has two equal
    /// entries. IPv4 addresses are plain, never IPv4-mapped.
    pub clients: BTreeMap<IpAddr, Client>,
    /// The networks, by network id.
    pub networks: BTreeMap<String, Zone>,
}

/// A container on this node that sends queries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Client {
    /// The ids of the client's networks, in search order.
    pub networks: Vec<String>,
    /// Whether the client has only internal networks. Its queries then never leave the node (CVE-2024-29018).
    pub internal_only: bool,
    /// The name server that is queried from inside the client's container. It replaces the node's upstreams
    /// for names that are not in the table.
    pub resolver: Option<ContainerResolver>,
    /// Set if the client is on a network whose isolation is enforced. It applies to `resolver`.
    pub bypass: Option<Arc<Bypass>>,
    /// The name servers of the client's service that the node can query. They replace `resolver` for the
    /// names in the client's egress rules. If this list is empty, the node's upstreams answer those names.
    pub name_servers: Vec<SocketAddr>,
    /// The addresses at which the node's queries would reach the client's own service. The node queries no
    /// server there, because the service could choose the response.
    pub own_addresses: Vec<RangeInclusive<IpAddr>>,
    /// The id of the client's service; empty for a standalone container.
    pub service_id: String,
    /// The aliases of `--link`, by network id. Each maps to a name on that network. Aliases and names are in
    /// lower case.
    pub links: BTreeMap<String, BTreeMap<String, String>>,
    /// The names that resolve to the client itself, by network id. They take precedence over the network's.
    pub own_names: BTreeMap<String, OwnNames>,
    /// The identities (name hashes) of the client's service and stack. See [`Zone::audiences`].
    pub identities: [u64; 2],
    /// The client's egress rules, if it has any.
    pub egress: Option<Arc<Egress>>,
}

impl Client {
    /// Whether `address` is one of [`Self::own_addresses`].
    pub fn is_reached_at(&self, address: IpAddr) -> bool {
        let address = address.to_canonical();
        self.own_addresses.iter().any(|own| own.contains(&address))
    }
}

/// The names of a task on one network, as the task itself resolves them. They give its own addresses first,
/// so that it can listen on them. The other tasks of `tasks.NAME` follow once the task is running. Until
/// then, a health check that uses such a name cannot pass because of another task.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OwnNames {
    /// In lower case.
    pub names: BTreeSet<String>,
    pub addresses: Vec<IpAddr>,
    /// Whether the other tasks follow from the start. A service without a VIP finds its peers by its name.
    pub always_lists_peers: bool,
}

/// A name server that is queried from inside a container's network namespace. It sees the container as the
/// client, and may be reachable only from there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ContainerResolver {
    pub namespace: PathBuf,
    pub address: SocketAddr,
}

/// The names of one network.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Zone {
    /// The network's name, for the `name.network` form.
    pub name: String,
    /// Addresses by name: services, aliases, `tasks.NAME`, containers. Keys are in lower case without a
    /// trailing dot. A name without addresses still exists: it gets a "no data" answer and is not forwarded.
    pub names: BTreeMap<String, Vec<IpAddr>>,
    /// Maps each address to its name, without the network suffix.
    pub reverse: BTreeMap<IpAddr, String>,
    /// The addresses of tasks that are still starting and may not be listening yet, with the same keys as
    /// `names`. Tasks of the same service always get these addresses, to find their peers. Other clients get
    /// them only if the name has no other address, so that a rolling update loses no request.
    pub starting: BTreeMap<String, Vec<StartingTask>>,
    /// For each address on an isolated network, the services and stacks that may resolve it. They are given
    /// as name hashes, as in [`Client::identities`]. All clients may resolve an address that has no entry.
    pub audiences: BTreeMap<IpAddr, Arc<BTreeSet<u64>>>,
    /// Whether the isolation is in audit mode. `audiences` then hides nothing, and violations are reported.
    pub is_audited: bool,
}

impl Zone {
    pub fn is_visible(&self, address: &IpAddr, client: &Client) -> bool {
        let audience = self.audiences.get(address);
        audience.is_none_or(|audience| {
            client
                .identities
                .iter()
                .any(|identity| audience.contains(identity))
        })
    }
}

/// One address of a task that is starting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StartingTask {
    pub service_id: String,
    pub address: IpAddr,
}
