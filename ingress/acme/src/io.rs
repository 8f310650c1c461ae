//! Talks to the ACME server: the protocol ([`acme`]) and the HTTPS client ([`http`]). For the DNS challenge,
//! [`dns_provider`] changes TXT records, and [`dns_client`] looks them up.

pub mod acme;
mod cloudflare;
pub(crate) mod dns_client;
pub(crate) mod dns_provider;
pub(crate) mod http;
mod rfc2136;
