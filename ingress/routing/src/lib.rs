//! Turns the labels of services into the gateway's routes. The agent, the commands and ACME use this crate to
//! see the same routes as the gateway (`ingress/gateway/`), which serves them. The whole crate is pure: it
//! uses no clock, file or socket, and knows nothing of Docker or Raft.
//!
//! In reading order:
//! - [`feed`] defines the messages between the agent and the gateway. [`certificate`] reads their
//!   certificates.
//! - [`request`] defines requests and responses, and `path` normalizes paths. [`forwarded`] reads the headers
//!   of proxies.
//! - `rule` handles routing rules such as ``Host(`a.example.com`)``, and `go_regex` handles regular
//!   expressions in Go's syntax.
//! - [`known_labels`] lists the known labels, `labels` parses them, and [`label_problem`] describes mistakes
//!   in them.
//! - [`middlewares`] implements passwords, redirects, headers and limits. [`middleware_chain`] runs a
//!   router's middlewares.
//! - [`settings`] reads the labels `skep.gateway.*`. [`table`] finds the router for a request.
//! - `request_counters` counts requests, and [`route_status`] describes the routes for users.
//! - [`backend_ports`] lists the ports that the gateway may connect to.
//!
//! # Invariants
//!
//! - A router with access control fails closed: after a mistake in its middlewares, it responds with 503.
//! - A router that cannot be parsed takes no request from another stack.
//! - Rules match the normalized path, so dot segments and needless percent-encoding bypass no rule.

pub mod backend_ports;
pub mod certificate;
pub mod feed;
pub mod forwarded;
mod go_regex;
pub mod known_labels;
pub mod label_problem;
mod labels;
pub mod middleware_chain;
pub mod middlewares;
mod path;
pub mod request;
mod request_counters;
pub mod route_status;
mod rule;
pub mod settings;
pub mod table;
#[cfg(test)]
mod test_util;
