//! Pure functions of the dashboard.

pub mod allowlist;
pub mod assets;
pub mod change;
pub mod redact;
pub mod routes;
pub mod token;
