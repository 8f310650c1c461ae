//! The node's decisions as pure functions. [`plan`] chooses the next step for each task's container.

pub mod anycast;
pub mod container_list;
pub mod databases;
pub mod engine_outage;
pub mod etc_hosts;
pub mod isolation;
pub mod local_networks;
pub mod plan;
pub mod replacement_address;
pub mod role;
pub mod self_report;
pub mod spare_assignments;
pub mod stale_files;
pub mod survivors;
pub mod task_error;
pub mod task_reports;
