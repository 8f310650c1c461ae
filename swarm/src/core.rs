//! Decides what managers do. All functions are pure: they use no clock, random numbers, files, sockets or async tasks. `check` and
//! `apply` refuse or apply changes. `plan` creates, places, replaces and removes tasks. `assign` selects what each node is told.
//!
//! Nodes expand templates with [`template`]. [`level`] selects the rules for applying commands.

pub mod address;
pub mod affinity;
pub mod allow;
pub mod answers;
pub mod apply;
pub mod assign;
pub mod awaited;
pub mod backup;
pub mod check;
pub mod cipher;
pub mod clock;
pub mod constraint;
pub mod cron;
pub mod defaults;
pub mod dirty;
pub mod duration;
pub mod encryption;
pub mod explain;
pub mod failures;
pub mod faults;
pub mod finding;
pub mod folders;
pub mod gateway;
mod generic;
pub mod imported;
mod indexes;
pub mod ingress;
pub mod ingress_ipv6;
pub mod labels;
pub mod level;
pub mod metrics;
pub mod moves;
pub mod newcomers;
pub mod newest;
pub mod overview;
pub mod payload;
pub mod placement;
pub mod plan;
pub mod ports;
pub mod probe_key;
pub mod reach;
pub mod refusal;
mod resting;
pub mod restore;
pub mod rollout;
pub mod root;
pub mod shared_map;
pub mod size;
pub mod snapshot;
pub mod sockets;
pub mod sources;
pub mod state;
pub mod table;
mod taken;
pub mod template;
pub mod title;
pub mod trust;
pub mod ui;
pub mod validate;
pub mod volume_backups;
pub mod volume_records;
pub mod volume_replication;
pub mod volumes;
pub mod zones;

#[cfg(test)]
mod tests;
