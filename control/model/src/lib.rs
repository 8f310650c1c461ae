//! Types that are stored and sent, with one file for each subject. The options that users set are in
//! `spec.rs` (services and nodes), `container.rs`, `network.rs` and `cluster.rs` (the swarm). The rest of the
//! managers' state is in `object.rs`.
//!
//! Field tags are part of the disk and wire formats. A new field gets a new tag, and no tag is reused. A spec
//! that users write uses the same type for storage and for the API's JSON ([`json`]).

pub mod address;
pub mod api;
pub mod assignment;
pub mod certificate;
pub mod cluster;
pub mod command;
pub mod container;
pub mod cron;
pub mod desired;
pub mod duration;
pub mod floating_ip;
pub mod flow;
pub mod id;
pub mod import;
pub mod inventory;
pub mod join_token;
pub mod json;
pub mod network;
pub mod object;
pub mod predefined;
pub mod probe_key;
pub mod provider;
pub mod restore;
pub mod secret_config;
mod shared;
pub mod spec;
pub mod stats;
#[cfg(test)]
mod tests;
mod time;
pub mod trust;
pub mod update;
pub mod volume_backup;
pub mod volume_move;
pub mod volume_record;
pub mod volume_replication;

pub use address::*;
pub use assignment::*;
pub use certificate::*;
pub use cluster::*;
pub use command::*;
pub use container::*;
pub use cron::*;
pub use floating_ip::*;
pub use flow::*;
pub use import::*;
pub use join_token::*;
pub use json::{Labels, StringEnum};
pub use network::*;
pub use object::*;
pub use predefined::*;
pub use probe_key::*;
pub use provider::*;
pub use secret_config::*;
pub use shared::Shared;
pub use spec::*;
pub use stats::*;
pub use time::*;
pub use trust::*;
pub use update::*;
pub use volume_backup::*;
pub use volume_move::*;
pub use volume_record::*;
pub use volume_replication::*;
