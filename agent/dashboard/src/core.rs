//! Pure functions of the dashboard.

pub mod allowlist;
pub mod assets;
pub mod redact;
pub mod token;
pub mod update_policy;
