//! Tests the paths to other nodes, and reports which port or packet size does not pass.

pub mod core;
pub(crate) mod io;

pub use io::segmentation;
