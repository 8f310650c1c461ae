//! The messages between a node's agent and its gateway. The agent sends the *feed*: routed services, their
//! tasks, certificates and settings. It sends the complete feed again whenever something changes. The gateway
//! replies with a [`GatewayMessage`].
//!
//! After an upgrade, the new agent still talks to old gateway processes. So fields may be added, but never
//! changed or removed.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use skep_model::address::network_texts;

pub type Labels = BTreeMap<String, String>;
/// Maps each lowercase host name to what it resolves to. Names that are not listed are resolved through DNS.
pub type Hosts = BTreeMap<String, Host>;

/// The complete configuration of a gateway.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Feed {
    /// The labels of the gateway's own service. They hold settings (`skep.gateway.*`) and middlewares that
    /// any service's routers may use.
    pub settings: Labels,
    /// The host names that appear in `settings`, each with what it resolves to.
    pub hosts: Hosts,
    pub services: Vec<ExposedService>,
    pub certificates: Vec<Certificate>,
    pub challenges: Vec<Challenge>,
    /// The networks and addresses from which containers can connect. See
    /// [`crate::settings::TrustedProxies::contains`].
    #[serde(with = "network_texts")]
    pub internal_networks: Vec<IpNet>,
    /// The changes of the deny list. Unlike the other fields, this one builds on the previous feed.
    pub bans: DenyUpdate,
}

/// The changes of the deny list since the previous feed on the same connection. The first feed adds all bans.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DenyUpdate {
    #[serde(with = "network_texts")]
    pub added: Vec<IpNet>,
    #[serde(with = "network_texts")]
    pub removed: Vec<IpNet>,
    /// All clients to which bans do not apply.
    #[serde(with = "network_texts")]
    pub exempt: Vec<IpNet>,
}

/// A service whose labels define a route.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ExposedService {
    pub id: String,
    pub name: String,
    /// The name of the service's stack. Empty if the service belongs to no stack.
    pub stack: String,
    pub labels: Labels,
    /// The host names that appear in `labels`, resolved on this service's networks.
    pub hosts: Hosts,
    /// The middleware names in `labels` that must not resolve to another stack. They are lowercased, but
    /// otherwise as written.
    pub bound_middlewares: Vec<String>,
    /// The load balancer names in `labels` that must not resolve to another stack.
    pub bound_load_balancers: Vec<String>,
    /// The tasks that accept new requests.
    pub tasks: Vec<Backend>,
    /// The service's virtual IP on the network that it shares with the gateway.
    pub vip: Option<IpAddr>,
    /// A user-facing reason why the gateway cannot reach the service. Empty if the service is reachable.
    pub error: String,
}

/// What a host name in a label resolves to, as determined by the agent. The gateway must not use its own DNS
/// resolver for this, because that sees the networks of all stacks at once.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Host {
    /// The names of the services or containers that the host name refers to.
    pub display_names: String,
    pub addresses: Vec<IpAddr>,
    /// A user-facing reason why the name cannot be used. Empty if the name is usable.
    pub error: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backend {
    pub task_id: String,
    pub address: IpAddr,
}

/// A certificate with its key. The certificate itself lists the names that it is for.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Certificate {
    /// The name of the secret that stores the certificate.
    pub name: String,
    /// The chain and the private key, as PEM in any order.
    pub pem: String,
}

/// Leaves out the key, because debug output ends up in logs.
impl std::fmt::Debug for Certificate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Certificate")
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}

/// An ACME challenge response, which proves that the swarm controls a domain (RFC 8555, 8.3; RFC 8737).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Challenge {
    pub domain: String,
    /// The token in the path `/.well-known/acme-challenge/TOKEN`.
    pub token: String,
    /// The ACME key authorization. For http-01, the gateway sends it as the response. For tls-alpn-01, the
    /// gateway puts its SHA-256 hash into the challenge certificate.
    pub authorization: String,
}

/// The upper bounds of the buckets in [`Counts::durations`], in microseconds. The bounds must not change,
/// because older gateways use them too.
pub const DURATION_BUCKETS: [u64; 13] = [
    1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000, 2_500_000, 5_000_000,
    10_000_000,
];

/// A message from a gateway to its agent, sent as one line of JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct GatewayMessage {
    /// Whether this message confirms that the gateway has applied the last [`Feed`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub applied: bool,
    /// User-facing descriptions of the parts of the last feed that the gateway cannot use.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub problems: Vec<String>,
    /// The request counters since the last report. A router can appear several times.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub counted: Vec<RouterCounts>,
    /// The services of which no task accepts connections, by name, each with the port. `None` means no change.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unreachable: Option<BTreeMap<String, u16>>,
}

/// The request counters of one router.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RouterCounts {
    /// The router's name. `router` and `service` are empty for requests that match no router.
    pub router: String,
    /// The name of the swarm service behind the router.
    pub service: String,
    pub counts: Counts,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Counts {
    /// The number of responses, by the first digit of the status (1 to 5).
    pub responses: [u64; 5],
    /// The number of requests whose client gave up waiting for a task. They also count as status 499.
    pub unanswered: u64,
    /// A histogram of the time until the response ends. It has the buckets of [`DURATION_BUCKETS`] and an
    /// overflow bucket. Upgraded connections (WebSocket) are not counted.
    pub durations: [u64; DURATION_BUCKETS.len() + 1],
    /// The sum of all durations.
    pub microseconds: u64,
    /// The total size of the request bodies, in bytes.
    pub received: u64,
    /// The total size of the response bodies, in bytes.
    pub sent: u64,
}

impl Counts {
    pub fn add(&mut self, other: &Counts) {
        let counters = self.responses.iter_mut().chain(&mut self.durations);
        let others = other.responses.iter().chain(&other.durations);
        for (counter, number) in counters.zip(others) {
            *counter = counter.saturating_add(*number);
        }
        self.unanswered = self.unanswered.saturating_add(other.unanswered);
        self.microseconds = self.microseconds.saturating_add(other.microseconds);
        self.received = self.received.saturating_add(other.received);
        self.sent = self.sent.saturating_add(other.sent);
    }
}
