//! Decides which ports stay open.

pub(crate) mod spared;
