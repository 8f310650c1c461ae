//! Decides which node can take a task, and which of those nodes is best. `plan/schedule.rs` applies that to
//! the pending tasks. All that the scheduler knows about volumes comes from `data_rules.rs`.

pub(crate) mod claims;
pub(crate) mod decision_tree;
pub(crate) mod explain;
pub(crate) mod filter;
pub(crate) mod node_info;
pub(crate) mod node_loads;
