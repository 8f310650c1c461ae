//! The volumes on this node: their paths, sizes and markers, and the renames that replace their data.

pub mod hazard;
pub mod inventory;
pub mod marker;
pub mod paths;
pub mod store;
pub mod verify;
