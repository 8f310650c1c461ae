//! The parts of the output of `docker compose config --format json` that a stack supports. `unsupported.rs`
//! refuses every key that has no field here.
//!
//! The keys are those of the Compose Specification (<https://compose-spec.io>).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use skep_model::Labels;

use super::scalar::{Duration, FileMode, Number};

/// Parses the output of Compose, in which every `$` is escaped as `$$`.
pub fn unescape(output: &str) -> serde_json::Result<Value> {
    serde_json::from_str(&output.replace("$$", "$"))
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Project {
    pub name: String,
    pub services: BTreeMap<String, Service>,
    pub networks: BTreeMap<String, Network>,
    pub volumes: BTreeMap<String, Volume>,
    pub secrets: BTreeMap<String, SecretOrConfig>,
    pub configs: BTreeMap<String, SecretOrConfig>,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Service {
    pub image: String,
    /// Not parsed, because only Compose uses the build options.
    pub build: Option<Value>,
    pub pull_policy: String,
    pub platform: String,
    pub entrypoint: Option<Vec<String>>,
    pub command: Option<Vec<String>>,
    pub environment: BTreeMap<String, Option<String>>,
    pub labels: Labels,
    pub hostname: String,
    pub container_name: String,
    pub user: String,
    pub group_add: Vec<String>,
    pub working_dir: String,
    pub init: Option<bool>,
    pub tty: bool,
    pub stdin_open: bool,
    pub read_only: bool,
    pub stop_signal: String,
    pub stop_grace_period: Option<Duration>,
    pub healthcheck: Option<Healthcheck>,
    pub logging: Option<Logging>,
    pub privileged: bool,
    pub cap_add: Vec<String>,
    pub cap_drop: Vec<String>,
    pub security_opt: Vec<String>,
    pub sysctls: Labels,
    pub ulimits: BTreeMap<String, Ulimit>,
    pub oom_score_adj: i64,
    pub isolation: String,
    pub devices: Vec<Device>,
    pub gpus: Vec<DeviceRequest>,
    pub volumes: Vec<Mount>,
    pub tmpfs: Vec<String>,
    pub shm_size: Option<Number>,
    pub secrets: Vec<FileReference>,
    pub configs: Vec<FileReference>,
    pub networks: BTreeMap<String, Option<Attachment>>,
    pub network_mode: String,
    pub ports: Vec<Port>,
    pub links: Vec<String>,
    pub extra_hosts: Vec<String>,
    pub dns: Vec<String>,
    pub dns_search: Vec<String>,
    pub dns_opt: Vec<String>,
    pub depends_on: BTreeMap<String, Dependency>,
    pub restart: String,
    pub scale: Option<u64>,
    pub cpus: Option<Number>,
    pub mem_limit: Option<Number>,
    pub mem_reservation: Option<Number>,
    pub memswap_limit: Option<Number>,
    pub pids_limit: Option<Number>,
    pub deploy: Deploy,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Healthcheck {
    pub test: Vec<String>,
    pub disable: bool,
    pub interval: Duration,
    pub timeout: Duration,
    pub retries: i64,
    pub start_period: Duration,
    pub start_interval: Duration,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Logging {
    pub driver: String,
    pub options: Labels,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub struct DeviceRequest {
    pub driver: String,
    pub capabilities: Vec<String>,
    /// A negative count means all devices.
    pub count: Number,
    pub device_ids: Vec<String>,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Mount {
    pub r#type: String,
    pub source: String,
    pub target: String,
    pub read_only: bool,
    /// Has an effect only on Docker Desktop.
    pub consistency: String,
    pub bind: Option<Bind>,
    pub volume: VolumeMount,
    pub tmpfs: Tmpfs,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Bind {
    pub propagation: String,
    /// `None` means `true`. `io/compose.rs` adds the value `false` where Compose omits it.
    pub create_host_path: Option<bool>,
    pub selinux: String,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub struct VolumeMount {
    pub nocopy: bool,
    pub subpath: String,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Tmpfs {
    pub size: Number,
    pub mode: FileMode,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub struct FileReference {
    pub source: String,
    pub target: String,
    pub uid: Option<String>,
    pub gid: Option<String>,
    pub mode: Option<FileMode>,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Attachment {
    pub aliases: Vec<String>,
    pub driver_opts: Labels,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Port {
    pub mode: String,
    pub host_ip: String,
    pub target: u32,
    /// Empty, a number or a range.
    pub published: String,
    pub protocol: String,
    pub name: String,
    pub app_protocol: String,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Dependency {
    pub condition: Condition,
    pub restart: bool,
    pub required: bool,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Deploy {
    pub mode: String,
    pub replicas: Option<u64>,
    pub labels: Labels,
    pub endpoint_mode: String,
    pub update_config: Option<Update>,
    pub rollback_config: Option<Update>,
    pub restart_policy: Option<Restart>,
    pub resources: Resources,
    pub placement: Placement,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Update {
    pub parallelism: Option<u64>,
    pub delay: Duration,
    pub failure_action: String,
    pub monitor: Duration,
    pub max_failure_ratio: f32,
    pub order: String,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Restart {
    pub condition: String,
    pub delay: Option<Duration>,
    pub max_attempts: u64,
    pub window: Option<Duration>,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Resources {
    pub limits: Limits,
    pub reservations: Reservations,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Limits {
    pub cpus: Option<Number>,
    pub memory: Option<Number>,
    pub pids: Option<Number>,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Reservations {
    pub cpus: Number,
    pub memory: Option<Number>,
    pub devices: Vec<DeviceRequest>,
    pub generic_resources: Vec<GenericResource>,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub struct GenericResource {
    pub discrete_resource_spec: DiscreteResource,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub struct DiscreteResource {
    pub kind: String,
    pub value: i64,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Placement {
    pub constraints: Vec<String>,
    pub preferences: Vec<Preference>,
    pub max_replicas_per_node: u64,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Preference {
    pub spread: String,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Network {
    pub name: String,
    pub external: bool,
    pub driver: String,
    pub driver_opts: Labels,
    pub internal: bool,
    pub attachable: bool,
    pub enable_ipv6: bool,
    pub labels: Labels,
    pub ipam: Ipam,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Ipam {
    pub driver: String,
    pub config: Vec<Subnet>,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Subnet {
    pub subnet: String,
    pub ip_range: String,
    pub gateway: String,
    pub aux_addresses: Labels,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Volume {
    pub name: String,
    pub external: bool,
    pub driver: String,
    pub driver_opts: Labels,
    pub labels: Labels,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub struct SecretOrConfig {
    pub name: String,
    pub external: bool,
    pub file: String,
    /// The name of the variable that holds the content.
    pub environment: String,
    pub content: String,
    pub template_driver: String,
    pub labels: Labels,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub enum Condition {
    #[default]
    #[serde(rename = "service_started")]
    Started,
    #[serde(rename = "service_healthy")]
    Healthy,
    #[serde(rename = "service_completed_successfully")]
    Completed,
}

#[derive(Deserialize, Serialize)]
#[serde(untagged)]
pub enum Ulimit {
    Both(i64),
    Each {
        #[serde(default)]
        soft: i64,
        #[serde(default)]
        hard: i64,
    },
}

#[derive(Deserialize, Serialize)]
#[serde(untagged)]
pub enum Device {
    Short(String),
    Long {
        source: String,
        #[serde(default)]
        target: String,
        #[serde(default)]
        permissions: String,
    },
}
