//! Types that are stored and sent, with one file for each subject. The options that users set are in
//! `spec.rs` (services and nodes), `container_spec.rs`, `network_spec.rs` and `cluster_spec.rs` (the swarm).
//! The rest of the managers' state is in `object/`. `command/` has the changes to that state, and
//! `assignment/` has what managers send to nodes.
//!
//! The crate also has the rules that both managers and nodes apply, such as the syntax of the labels in
//! [`allow_list`], [`policy_rules`] and [`device_label`].
//!
//! Field tags are part of the disk and wire formats. A new field gets a new tag, and no tag is reused. A spec
//! that users write uses the same type for storage and for the API's JSON ([`json`]).

pub mod address;
pub mod address_ports;
pub mod allow_list;
pub mod api;
pub mod assignment;
pub mod certificate_claims;
pub mod cloud_provider;
pub mod cluster_spec;
pub mod command;
pub mod compose_names;
pub mod connectivity;
pub mod container_routers;
pub mod container_spec;
mod copy_on_write;
pub mod cron;
pub mod database;
pub mod deny_list;
pub mod desired_state;
pub mod device_label;
pub mod directory_pin;
pub mod docker_socket;
pub mod duration;
pub mod egress_exclusion;
pub mod feature_level;
pub mod floating_ip;
pub mod flow;
pub mod gateway;
pub mod id;
pub mod image_digest;
pub mod image_name;
pub mod imported_service;
pub mod ingress_ipv6;
mod invalid_value;
pub mod ip_networks;
pub mod join_token;
pub mod json;
pub mod kept_labels;
pub mod local_image;
pub mod manager_roster;
pub mod netip;
pub mod network_spec;
pub mod object;
mod open_enum;
pub mod policy;
pub mod policy_rules;
pub mod predefined_networks;
pub mod probe_key;
pub mod prost_shim;
pub mod recovery_requests;
pub mod resource_usage;
pub mod rolling_update;
pub mod secret_config;
pub mod shell;
pub mod silence;
pub mod spare_image;
pub mod spec;
#[cfg(test)]
mod tests;
mod time;
pub mod volume_backup;
pub mod volume_inventory;
pub mod volume_move;
pub mod volume_record;
pub mod volume_replication;
pub mod volume_writer;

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
pub use directory_pin::*;
pub use floating_ip::*;
pub use flow::*;
pub use id::{
    AttachmentId, ClusterId, FloatingIpId, JoinTokenId, LeaseId, MoveId, NetworkId, NodeId, ReplicationId,
    SecretOrConfigId, ServiceId, TaskId, VolumeId, VolumeJobId,
};
pub use imported_service::*;
pub use invalid_value::InvalidValue;
pub use join_token::*;
pub use json::{Labels, StringEnum};
pub use local_image::*;
pub use manager_roster::*;
pub use network_spec::*;
pub use object::*;
pub use open_enum::{OpenEnum, OptionalEnum, ProtoEnum};
pub use policy::*;
pub use predefined_networks::*;
pub use probe_key::*;
pub use resource_usage::*;
pub use rolling_update::*;
pub use secret_config::*;
pub use silence::*;
pub use spare_image::*;
pub use spec::*;
pub use time::*;
pub use volume_backup::*;
pub use volume_move::*;
pub use volume_record::*;
pub use volume_replication::*;
