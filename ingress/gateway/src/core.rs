//! The gateway's logic as pure functions, which use no clock, randomness, file or socket. In reading order:
//! - [`request`] defines requests and responses, and [`path`] normalizes paths. [`proxy_protocol`] parses a
//!   load balancer's header.
//! - [`rule`] handles routing rules such as ``Host(`a.example.com`)``, and [`go_regex`] handles regular
//!   expressions in Go's syntax.
//! - [`known_labels`] lists the known labels, [`labels`] parses them, and [`label_problem`] describes
//!   mistakes in them.
//! - [`middlewares`] implements passwords, redirects, headers and limits. [`middleware_chain`] runs a
//!   router's middlewares.
//! - [`request_validation`] refuses ambiguous requests. [`request_target`] percent-encodes request targets.
//!   [`forwarding_headers`] sets the forwarding headers. [`deny_list`] holds the banned clients.
//! - [`load_balancing`] chooses a task. [`compression`] chooses the responses to compress. [`eviction`]
//!   chooses what a full gateway evicts.
//! - [`settings`] reads the labels `skep.gateway.*`. [`table`] finds the router for a request.
//! - [`request_counters`] counts requests, and [`route_status`] describes the routes for users.

pub(crate) mod compression;
pub(crate) mod deny_list;
pub(crate) mod eviction;
pub(crate) mod forwarding_headers;
pub(crate) mod go_regex;
pub mod known_labels;
pub mod label_problem;
pub(crate) mod labels;
pub(crate) mod load_balancing;
pub mod middleware_chain;
pub mod middlewares;
pub(crate) mod path;
pub(crate) mod proxy_protocol;
pub mod request;
pub(crate) mod request_counters;
pub(crate) mod request_target;
pub(crate) mod request_validation;
pub mod route_status;
pub(crate) mod rule;
pub mod settings;
pub mod table;
#[cfg(test)]
pub(crate) mod test_util;
