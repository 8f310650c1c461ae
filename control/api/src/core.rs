//! Pure functions of the API. `core/dto/` builds the responses, `unsupported.rs` rejects features that Skep
//! does not have yet, and `version.rs` decides which API versions are accepted.

pub mod container;
pub mod dashboard;
pub mod dto;
pub mod engine_compat;
pub mod event;
pub mod filter;
pub mod find;
pub mod host_ports;
pub mod image;
pub mod json;
pub mod latest;
pub mod load;
pub mod local_networks;
pub mod log;
pub mod moves;
pub mod names;
pub mod objects;
pub mod query;
pub mod remote_access;
pub mod time;
pub mod traffic;
pub mod unsupported;
pub mod version;
pub mod version_gate;
pub mod volumes;
