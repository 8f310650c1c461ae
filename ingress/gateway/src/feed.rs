//! The messages between a node's agent and its gateway. The agent sends the *feed*: routed services, their tasks, certificates and
//! settings. It sends the whole feed again whenever something changes. The gateway replies with a [`Word`] message.
//!
//! After an upgrade, the new agent still talks to old gateway processes. So fields may be added, but never changed or removed.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

pub type Labels = BTreeMap<String, String>;
/// The meaning of each host name, by the name in lower case. Names that are absent are left to DNS.
pub type Hosts = BTreeMap<String, Host>;

/// Everything that a gateway needs to know.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Feed {
    /// Labels of the gateway's own service: settings (`skep.gateway.*`), and middlewares that routers of all services may name.
    pub settings: Labels,
    /// What the host names in `settings` mean.
    pub hosts: Hosts,
    pub services: Vec<Exposed>,
    pub certificates: Vec<Certificate>,
    pub challenges: Vec<Challenge>,
}

/// A service whose labels ask for a route.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Exposed {
    pub id: String,
    pub name: String,
    /// Empty: the service is in no stack.
    pub stack: String,
    pub labels: Labels,
    /// What the host names in `labels` mean on this service's networks.
    pub hosts: Hosts,
    /// The middlewares in `labels` that must not resolve to another stack, as written but in lower case.
    pub bound_middlewares: Vec<String>,
    /// The same for load balancers.
    pub bound_load_balancers: Vec<String>,
    /// Tasks that take new requests.
    pub tasks: Vec<Backend>,
    /// Virtual IP of the service on the network that the gateway shares with it.
    pub vip: Option<IpAddr>,
    /// Why the gateway cannot reach the service, for users. Empty if the service is reachable.
    pub obstacle: String,
}

/// What a host name in a label stands for. The gateway must not ask its own resolver, which sees the networks of all stacks at once.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Host {
    /// The names of the services or containers that are meant.
    pub meant: String,
    pub addresses: Vec<IpAddr>,
    /// Why the name cannot be used, for users. Empty if the name can be used.
    pub obstacle: String,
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

/// The proof that the swarm holds a domain, for an ACME server that asks for it (RFC 8555, 8.3; RFC 8737).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Challenge {
    pub domain: String,
    /// The token in the path `/.well-known/acme-challenge/TOKEN`.
    pub token: String,
    /// The key authorization. It is the answer to http-01, and the certificate for tls-alpn-01 carries its SHA-256.
    pub authorization: String,
}

/// The upper bounds of the buckets in [`Counts::durations`], in microseconds. The bounds must not change, because older gateways use them
/// too.
pub const BOUNDS: [u64; 13] = [
    1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000, 2_500_000, 5_000_000,
    10_000_000,
];

/// What a gateway says to its agent: a line of JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Word {
    /// The gateway has applied the last [`Feed`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub applied: bool,
    /// The parts of the last feed that the gateway cannot use, for users.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub problems: Vec<String>,
    /// The requests since the last report. A router can appear several times.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub counted: Vec<Counted>,
}

/// Requests of one router.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Counted {
    /// The router's name. `router` and `service` are empty for requests that no router takes.
    pub router: String,
    /// The name of the swarm's service.
    pub service: String,
    pub counts: Counts,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Counts {
    /// The number of answers, by the first digit of the status (1 to 5).
    pub answers: [u64; 5],
    /// A histogram of the time until the end of the answer, with the buckets of [`BOUNDS`] and a last bucket for the rest. Upgraded
    /// connections (WebSocket) are not counted.
    pub durations: [u64; BOUNDS.len() + 1],
    /// All durations together.
    pub microseconds: u64,
    /// Bytes of the requests' bodies.
    pub received: u64,
    /// Bytes of the answers' bodies.
    pub sent: u64,
}

impl Counts {
    pub fn add(&mut self, other: &Counts) {
        let places = self.answers.iter_mut().chain(&mut self.durations);
        let others = other.answers.iter().chain(&other.durations);
        for (place, number) in places.zip(others) {
            *place = place.saturating_add(*number);
        }
        self.microseconds = self.microseconds.saturating_add(other.microseconds);
        self.received = self.received.saturating_add(other.received);
        self.sent = self.sent.saturating_add(other.sent);
    }
}
