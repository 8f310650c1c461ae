//! The managers' rules for volumes: which node has a volume's data, and when that data is moved, backed up or replicated.

pub mod backups;
pub mod bind_mounts;
pub mod local;
pub mod moves;
pub mod records;
pub mod replication;
