//! Defines [`Router`], which takes requests, and [`Target`], which lists the tasks that answer a router's requests.

use std::sync::Arc;

use crate::core::chain::Chain;
use crate::core::labels::{Scheme, Sticky};
use crate::core::meter::Meter;
use crate::feed::Backend;

#[derive(Debug)]
pub struct Router {
    /// The name in the labels.
    pub name: String,
    pub chain: Chain,
    pub target: Arc<Target>,
    /// Why the router answers 503, for users: a middleware is missing or invalid, or the service cannot be reached. A router never serves
    /// without its authentication.
    pub closed: Option<String>,
    pub meter: Arc<Meter>,
}

/// The tasks that answer, and how they are spoken to.
#[derive(Debug, PartialEq, Eq)]
pub struct Target {
    /// The name in the labels.
    pub name: String,
    /// The name of the swarm's service.
    pub service: String,
    /// The tasks. If there are none, clients get 503.
    pub backends: Vec<Backend>,
    pub port: u16,
    pub scheme: Scheme,
    /// The task gets the client's `Host` header; else its own address.
    pub passes_host: bool,
    pub sticky: Option<Sticky>,
}
