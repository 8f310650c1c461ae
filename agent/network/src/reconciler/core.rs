//! Declares the steps, and decides which of them are due.

pub(crate) mod order;
pub(crate) mod schedule;
pub(crate) mod step_run;
