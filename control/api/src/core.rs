//! Pure functions of the API. `core/dto/` builds the responses, `unsupported.rs` rejects features that Skep
//! does not have yet, and `version.rs` decides which API versions are accepted.

pub(crate) mod container_request;
pub(crate) mod crash_loops;
pub(crate) mod dashboard_health;
pub(crate) mod dashboard_load;
pub(crate) mod dashboard_objects;
pub(crate) mod dashboard_snapshot;
pub(crate) mod dashboard_traffic;
pub(crate) mod dto;
pub(crate) mod engine_compat;
pub(crate) mod event;
pub(crate) mod filter;
pub(crate) mod host_ports;
pub(crate) mod image_name;
pub(crate) mod json;
pub(crate) mod json_stream;
pub(crate) mod latest_value;
pub(crate) mod local_image;
pub(crate) mod local_image_digest;
pub(crate) mod local_networks;
pub(crate) mod log_rewriter;
pub(crate) mod move_proposal;
pub(crate) mod name_generator;
pub(crate) mod name_lookup;
pub(crate) mod port_filter;
pub(crate) mod query;
pub(crate) mod remote_containers;
pub(crate) mod request_targets;
pub mod silence_target;
pub(crate) mod task_copy;
pub(crate) mod time;
pub(crate) mod unsupported;
pub(crate) mod version;
pub(crate) mod versioned_options;
pub(crate) mod volume_prune;
pub(crate) mod volume_rows;
