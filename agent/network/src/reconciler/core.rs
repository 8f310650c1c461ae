//! Declares the steps, and decides which of them are due. Limits the work of the largest steps to what has
//! changed.

pub(crate) mod incremental;
pub(crate) mod order;
pub(crate) mod pacing;
pub(crate) mod schedule;
pub(crate) mod service_index;
pub(crate) mod step_run;
