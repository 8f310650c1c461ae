//! Pure functions that decide which certificates are needed, what to do next for each, and what users are
//! shown.
//!
//! In reading order:
//! - [`names`]: the titles of certificates, and the names of their secrets.
//! - [`settings`]: whether the swarm orders certificates, and from which server.
//! - [`dns_challenge`]: the domains that are validated through DNS, and their providers.
//! - [`tsig`]: the key that signs dynamic DNS updates.
//! - [`dns_record`]: the TXT records of DNS challenges, and when they are removed.
//! - [`domain_sets`]: the names that services need certificates for.
//! - [`inventory`]: the stored certificates, orders and challenge responses.
//! - [`order_progress`]: an order's progress, and when it is retried.
//! - [`renewal`]: when a certificate is renewed.
//! - [`rate_limit`]: how many orders may be placed, and which go first.
//! - [`plan`]: the next steps.
//! - [`order_action`]: the next request to the ACME server for one order.
//! - [`status`]: the rows of `skep gateway certificate ls`.

pub mod dns_challenge;
pub mod dns_record;
pub mod domain_sets;
pub mod inventory;
pub mod names;
pub(crate) mod order_action;
pub mod order_progress;
pub(crate) mod plan;
pub(crate) mod rate_limit;
pub(crate) mod renewal;
pub mod settings;
pub mod status;
pub mod tsig;
