//! Everything that touches files or the connection. All functions block, except those that say `async`.

pub mod attributes;
pub mod content;
pub mod folder;
pub mod link;
pub mod pages;
pub mod scan;
pub mod size;
pub mod stamps;
pub mod threads;
