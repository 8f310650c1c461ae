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
//! The other modules serve these steps, or are additions. They are grouped below.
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

// The four steps.
mod apply;
pub mod assign;
pub mod check;
pub mod plan;

// The state, and how it is stored.
mod address_quarantine;
pub mod errors;
pub mod feature_level;
pub mod indexed_table;
mod indexes;
pub mod ipam;
mod response_cache;
mod shared_map;
pub mod size_limits;
pub mod snapshot;
pub mod state;
mod subnet_cache;

// The scheduler.
pub mod constraint;
mod generic_resources;
mod host_ports;
pub mod placement_labels;
mod scheduler;
pub mod task_failures;

// The rules of services, networks and nodes.
pub mod abandoned_joins;
pub mod authorization;
pub mod clock_skew;
pub mod crash_loop;
mod host_network;
pub mod labels;
pub mod lifecycle;
pub mod network;
pub mod secret_config;
pub mod service_defaults;
pub mod task_diff;
pub mod trusted_roots;
pub mod update_settings;

// Addition: data. The scheduler reaches it only through `data_rules`.
mod data_rules;
pub mod kept_tasks;
pub mod tied_tasks;
pub mod volume;
pub mod volume_data;

// Addition: backups of the swarm.
pub mod backup_file;
pub mod restore_warning;
pub mod restored_state;
pub mod swarm_backup;

// Addition: migration from Docker Swarm.
pub mod imported_services;
pub mod unmigrated_nodes;

// Additions: traffic from outside, images, schedules and stacks.
pub mod cleanup;
pub mod cron;
pub mod cron_schedule;
pub mod deployment_label;
pub mod floating_ip;
pub mod gateway;
pub mod local_image;
pub mod spare_images;

// Addition: diagnosis. It reads the state, and changes nothing.
pub mod conditions;
pub mod dashboard_settings;
pub mod describe_change;
pub mod duration_format;
pub mod explain;
pub mod health_check_errors;
pub mod metrics_settings;
pub mod out_of_memory;
pub mod public_errors;
pub mod swarm_summary;

#[cfg(test)]
mod tests;
