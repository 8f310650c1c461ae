//! The gateway's logic as pure functions, which use no clock, randomness, file or socket. In reading order:
//! - [`request`] defines requests and responses, and [`path`] normalizes paths. [`proxy_protocol`] parses a
//!   load balancer's header.
//! - [`rule`] handles routing rules such as ``Host(`a.example.com`)``, and [`pattern`] handles regular
//!   expressions in Go's syntax.
//! - [`known_labels`] lists the known labels, [`labels`] parses them, and [`problem`] describes mistakes in
//!   them.
//! - [`middlewares`] implements passwords, redirects, headers and limits. [`chain`] runs a router's
//!   middlewares.
//! - [`framing`] refuses ambiguous requests. [`request_target`] percent-encodes request targets.
//!   [`forwarding`] sets the forwarding headers.
//! - [`balance`] chooses a task. [`compression`] chooses the responses to compress. [`eviction`] chooses what
//!   a full gateway evicts.
//! - [`settings`] reads the labels `skep.gateway.*`. [`table`] finds the router for a request.
//! - [`meter`] counts requests, and [`report`] describes the routes for users.

pub mod balance;
pub mod chain;
pub mod compression;
pub mod eviction;
pub mod forwarding;
pub mod framing;
pub mod known_labels;
pub mod labels;
pub mod meter;
pub mod middlewares;
pub mod path;
pub mod pattern;
pub mod problem;
pub mod proxy_protocol;
pub mod report;
pub mod request;
pub mod request_target;
pub mod rule;
pub mod settings;
pub mod table;
#[cfg(test)]
pub(crate) mod test_util;
