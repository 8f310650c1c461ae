//! The volumes on this node: their paths, sizes and markers, and the renames that replace their data.

pub mod data_dirs;
pub mod inventory;
pub mod last_seen;
pub(crate) mod marker;
pub(crate) mod path_safety;
pub(crate) mod paths;
pub(crate) mod unmounted_disks;
pub(crate) mod verify;
