//! All access to files and to the connection. All functions block, unless they are `async`.

pub mod attributes;
pub mod changed_files;
pub mod connection;
pub mod content;
pub mod disk_usage;
pub mod root_dir;
pub mod scan;
pub mod threads;
pub mod tracer;
