//! Pure functions: no clock, randomness, file or socket. In reading order:
//! - [`request`]: a request and an answer, as rules and middlewares see them; [`path`]: the one spelling of a path that counts;
//! - [`rule`]: ``Host(`a.example.com`) && PathPrefix(`/api`)``; [`pattern`]: regular expressions in Go's syntax;
//! - [`supported`]: which labels there are; [`labels`]: what the labels of a service ask for; [`problem`]: what is wrong with them;
//! - [`middlewares`]: passwords, redirects, headers, limits; [`chain`]: runs a router's middlewares;
//! - [`framing`]: requests that are refused since their length or target is ambiguous; [`forwarding`]: how a task learns who asked;
//!   [`balance`]: which task gets a request; [`target`]: characters that clients leave unencoded; [`compression`]: which answers
//!   are compressed; [`share`]: who gives way in a full gateway;
//! - [`settings`]: the labels `skep.gateway.*`; [`table`]: all routers, and which one gets a request; [`meter`]: counts requests;
//!   [`report`]: what users see.

pub mod balance;
pub mod chain;
pub mod compression;
pub mod forwarding;
pub mod framing;
pub mod labels;
pub mod meter;
pub mod middlewares;
pub mod path;
pub mod pattern;
pub mod problem;
pub mod report;
pub mod request;
pub mod rule;
pub mod settings;
pub mod share;
pub mod supported;
pub mod table;
pub mod target;
#[cfg(test)]
mod trial;
