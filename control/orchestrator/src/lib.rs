//! The swarm's state machine and planners. The whole crate is pure: it uses no clock, random numbers, files, sockets or async tasks.
//!
//! A change passes through these modules in order:
//! 1. [`check`] and [`validate`] reject a command that is invalid in any state. [`labels`] lists all `skep.*` labels.
//! 2. [`apply`] applies a committed command to the [`state`], and allocates addresses and ports. [`level`] versions its rules.
//! 3. [`plan`] creates, schedules, updates, restarts and removes tasks.
//! 4. [`assign`] selects the assignments of each node.
//!
//! The rules of single features are in [`network`], [`gateway`], [`volume`], [`cron`] and [`template`]. [`faults`] has the health rules
//! of `skep status`, and [`explain`] says why a task is pending.

pub mod address;
pub mod answers;
pub mod apply;
pub mod assign;
pub mod awaited;
pub mod backup;
pub mod check;
pub mod clock;
pub mod constraint;
pub mod cron;
pub mod defaults;
pub mod dirty;
pub mod duration;
pub mod explain;
pub mod failures;
pub mod faults;
pub mod gateway;
mod generic;
pub mod imported;
mod indexes;
pub mod labels;
pub mod level;
pub mod metrics;
pub mod network;
pub mod newcomers;
pub mod newest;
pub mod overview;
pub mod payload;
pub mod placement;
pub mod plan;
pub mod refusal;
mod resting;
pub mod restore;
pub mod rollout;
pub mod root;
pub mod shared_map;
pub mod size;
pub mod snapshot;
pub mod sockets;
pub mod state;
pub mod table;
mod taken;
pub mod template;
pub mod title;
pub mod trust;
pub mod ui;
pub mod validate;
pub mod volume;

#[cfg(test)]
mod tests;
