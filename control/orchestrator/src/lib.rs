//! The swarm's state machine and planners. The whole crate is pure: it uses no clock, random numbers, files,
//! sockets or async tasks.
//!
//! A change passes through these modules in order:
//! 1. [`check`] rejects a command that is invalid in any state. [`labels`] lists all `skep.*` labels.
//! 2. [`apply`] applies a committed command to the [`state`], and allocates addresses and ports.
//!    [`feature_level`] versions its rules.
//! 3. [`plan`] creates, schedules, updates, restarts and removes tasks.
//! 4. [`assign`] selects the assignments of each node.
//!
//! The rules of individual features are in [`network`], [`gateway`], [`volume`] and [`cron`].
//! [`conditions`] says whether each object works, and [`explain`] says why a task waits or failed.
//!
//! # Invariants
//!
//! - `apply` reads no clock and no random numbers: ids, times and seeds come with the command. All managers
//!   have the same state at the same index. A change to its rules needs a new feature level.
//! - Managers write the desired state, and a task's node writes the observed state, unless the node is lost.
//!   A task's state only advances.
//! - A service's spec names one revision of each secret and config. A revision's content never changes.
//! - A task waits for a volume only if it is pinned to it. Pins are stored in the volume's record, so they
//!   outlast tasks and services.

pub mod abandoned_joins;
mod address_quarantine;
mod apply;
pub mod assign;
pub mod authorization;
pub mod backup_file;
pub mod check;
pub mod cleanup;
pub mod clock_skew;
pub mod conditions;
pub mod constraint;
pub mod crash_loop;
pub mod cron;
pub mod cron_schedule;
pub mod dashboard_settings;
pub mod deployment_label;
pub mod describe_change;
pub mod duration_format;
pub mod errors;
pub mod explain;
pub mod feature_level;
pub mod floating_ip;
pub mod gateway;
mod generic_resources;
pub mod health_check_errors;
mod host_ports;
pub mod imported_services;
pub mod indexed_table;
mod indexes;
pub mod ipam;
pub mod kept_tasks;
pub mod labels;
pub mod lifecycle;
pub mod local_image;
pub mod metrics_settings;
pub mod network;
pub mod out_of_memory;
pub mod placement_labels;
pub mod plan;
pub mod public_errors;
mod response_cache;
pub mod restore_warning;
pub mod restored_state;
mod scheduler;
pub mod secret_config;
pub mod service_defaults;
mod shared_map;
pub mod size_limits;
pub mod snapshot;
pub mod spare_images;
pub mod state;
mod subnet_cache;
pub mod swarm_backup;
pub mod swarm_summary;
pub mod task_diff;
pub mod task_failures;
pub mod tied_tasks;
pub mod trusted_roots;
pub mod unmigrated_nodes;
pub mod update_settings;
pub mod volume;
pub mod volume_data;

#[cfg(test)]
mod tests;
