//! Adds names to the reported connections, keeps their history, and decides when to warn about a full table.

pub(crate) mod dns_queries;
pub(crate) mod history;
pub(crate) mod summary;
pub(crate) mod table_warning;
