//! Pure functions from the bytes of a manager's files to Skep's state, and to the plan that users read.

pub mod firewall;
pub mod notes;
pub mod old;
pub mod plan;
pub mod seal;
pub mod store;
pub mod translate;
mod wal;
pub(crate) mod wire;
