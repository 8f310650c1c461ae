//! Pure functions of the API. `api/core/shape/` builds the responses, `unbuilt.rs` rejects features that Skep does not have yet, and `version.rs` decides which API versions are accepted.

pub mod change;
pub mod container;
pub mod filter;
pub mod find;
pub mod gate;
pub mod host_ports;
pub mod image;
pub mod json;
pub mod latest;
pub mod live;
pub mod load;
pub mod log;
pub mod moves;
pub mod names;
pub mod objects;
pub mod older;
pub mod query;
pub mod shape;
pub mod time;
pub mod traffic;
pub mod twin;
pub mod unbuilt;
pub mod version;
pub mod visit;
pub mod volumes;
