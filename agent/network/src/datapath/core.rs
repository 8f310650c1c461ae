//! Builds the data plane's tables.

pub(crate) mod tables;
