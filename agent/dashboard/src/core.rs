//! Pure functions of the live page.

pub mod allowlist;
pub mod assets;
pub mod redact;
pub mod token;
pub mod update;
