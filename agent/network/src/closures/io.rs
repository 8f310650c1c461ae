//! Stores which ports stay open.

pub(crate) mod file;
