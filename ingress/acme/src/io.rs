//! Talks to the ACME server: the protocol ([`acme`]) and the HTTPS client ([`http`]).

pub mod acme;
pub(crate) mod http;
