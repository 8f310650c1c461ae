//! Decides when volumes are moved, backed up, replicated and failed over.

pub mod backups;
pub mod data_choice;
pub mod deploy_warnings;
pub mod moves;
pub mod named_by_services;
pub mod replication;
