//! Types that are stored and sent, with one file for each subject. The options that users set are in
//! `spec.rs` (services and nodes), `container_spec.rs`, `network_spec.rs` and `cluster_spec.rs` (the swarm).
//! The rest of the managers' state is in `object/`. `command/` has the changes to that state, and
//! `assignment/` has what managers send to nodes.
//!
//! Field tags are part of the disk and wire formats. A new field gets a new tag, and no tag is reused. A spec
//! that users write uses the same type for storage and for the API's JSON ([`json`]).

pub mod address;
pub mod api;
pub mod assignment;
pub mod certificate_claims;
pub mod cloud_provider;
pub mod cluster_spec;
pub mod command;
pub mod container_spec;
mod copy_on_write;
pub mod cron;
pub mod deny_list;
pub mod desired_state;
pub mod duration;
pub mod floating_ip;
pub mod flow;
pub mod id;
pub mod imported_service;
pub mod join_token;
pub mod json;
pub mod local_image;
pub mod manager_roster;
pub mod netip;
pub mod network_spec;
pub mod object;
pub mod policy;
pub mod predefined_networks;
pub mod probe_key;
pub mod prost_shim;
pub mod recovery_requests;
pub mod resource_usage;
pub mod rolling_update;
pub mod secret_config;
pub mod spec;
#[cfg(test)]
mod tests;
mod time;
pub mod volume_backup;
pub mod volume_inventory;
pub mod volume_move;
pub mod volume_record;
pub mod volume_replication;

pub use address::*;
pub use assignment::*;
pub use certificate_claims::*;
pub use cloud_provider::*;
pub use cluster_spec::*;
pub use command::*;
pub use container_spec::*;
pub use copy_on_write::Shared;
pub use cron::*;
pub use deny_list::*;
pub use floating_ip::*;
pub use flow::*;
pub use id::{
    AttachmentId, ClusterId, FloatingIpId, JoinTokenId, LeaseId, MoveId, NetworkId, NodeId, ReplicationId,
    SecretOrConfigId, ServiceId, TaskId, VolumeId, VolumeJobId,
};
pub use imported_service::*;
pub use join_token::*;
pub use json::{Labels, StringEnum};
pub use local_image::*;
pub use manager_roster::*;
pub use network_spec::*;
pub use object::*;
pub use policy::*;
pub use predefined_networks::*;
pub use probe_key::*;
pub use resource_usage::*;
pub use rolling_update::*;
pub use secret_config::*;
pub use spec::*;
pub use time::*;
pub use volume_backup::*;
pub use volume_move::*;
pub use volume_record::*;
pub use volume_replication::*;
