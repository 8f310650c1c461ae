//! All access to files and to the connection. All functions block, unless they are `async`.

pub mod attributes;
pub mod content;
pub mod folder;
pub mod link;
pub mod pages;
pub mod scan;
pub mod size;
pub mod stamps;
pub mod threads;
