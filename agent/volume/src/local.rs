//! The volumes on this node: their paths, sizes and markers, and the renames that replace their data.

pub mod inventory;
pub mod marker;
pub mod path_safety;
pub mod paths;
pub mod store;
pub mod verify;
