//! Pure functions that decide which certificates are needed, what to do next for each, and what users are shown.
//!
//! In reading order:
//! - [`certificate`]: what a certificate says, and whether a key fits it.
//! - [`names`]: which names a certificate covers.
//! - [`settings`]: whether the swarm orders certificates, and from which server.
//! - [`wanted`]: the names that services want certificates for.
//! - [`stock`]: what the swarm has stored: certificates, orders, answers for the ACME server.
//! - [`progress`]: an order's progress, and when it is tried again.
//! - [`renewal`]: when a certificate is renewed.
//! - [`turns`]: how many orders may be placed, and whose turn it is.
//! - [`plan`]: the next steps.
//! - [`stand`]: the next request to the ACME server for one order.
//! - [`shown`]: the rows of `skep gateway certificate ls`.

pub mod certificate;
pub mod names;
pub mod plan;
pub mod progress;
pub mod renewal;
pub mod settings;
pub mod shown;
pub mod stand;
pub mod stock;
pub mod turns;
pub mod wanted;
