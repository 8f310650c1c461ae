//! Defines [`Router`], which handles matching requests, and [`Target`], which lists the tasks that serve
//! them.

use std::sync::Arc;

use crate::feed::Backend;
use crate::labels::{Scheme, Sticky};
use crate::middleware_chain::Chain;
use crate::request_counters::Meter;

#[derive(Debug)]
pub struct Router {
    /// The router's name in the labels.
    pub name: String,
    pub chain: Chain,
    pub target: Arc<Target>,
    /// The reason why the router responds with 503, for users, or `None` if it works. A middleware may be
    /// missing or invalid, or the service unreachable. A router never serves requests without its
    /// authentication.
    pub closed: Option<String>,
    pub meter: Arc<Meter>,
}

impl Router {
    /// Returns the services that each request needs: the router's target, and then its `forwardauth` services in
    /// the swarm.
    pub fn dependencies(&self) -> impl Iterator<Item = Arc<Target>> {
        let auth_services = self.chain.auth_services().map(|(uri, host)| {
            let (scheme, default_port) = match uri.scheme_str() {
                Some("https") => (Scheme::Https, 443),
                _ => (Scheme::Http, 80),
            };
            let backends = host.addresses.iter().map(|&address| Backend {
                task_id: String::new(),
                address,
            });
            Arc::new(Target {
                name: uri.to_string(),
                service: host.display_names.clone(),
                backends: backends.collect(),
                port: uri.port_u16().unwrap_or(default_port),
                scheme,
                passes_host: false,
                sticky: None,
            })
        });
        [self.target.clone()].into_iter().chain(auth_services)
    }
}

/// The tasks that serve a router's requests, and how to connect to them.
#[derive(Debug, PartialEq, Eq)]
pub struct Target {
    /// The target's name in the labels.
    pub name: String,
    /// The name of the swarm service that defines the target.
    pub service: String,
    /// The tasks. If there are none, clients get 503.
    pub backends: Vec<Backend>,
    pub port: u16,
    pub scheme: Scheme,
    /// Whether the client's `Host` header is forwarded. If false, the header is set to the task's address.
    pub passes_host: bool,
    pub sticky: Option<Sticky>,
}
