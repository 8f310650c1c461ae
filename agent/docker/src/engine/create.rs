//! Translates a task into a container's configuration, such as its environment, limits, host-mode ports, DNS,
//! security options and log driver. May reject the task, for example if the Docker Engine is too old for an
//! option. Mounts are in `create/mounts.rs`. Follows moby (daemon/cluster/executor/container/container.go).

use std::collections::{BTreeMap, BTreeSet, HashMap};

use bollard::models::*;
use skep_model::{
    AppArmorMode, ContainerSpec, GenericResource, NetworkAttachment, PortConfig, PublishMode, SECOND,
    SeccompMode, StringEnum, TaskAssignment, address_ports, netip, v4, v6,
};
use skep_template::TemplateValues;
use skep_template::spec::expand_spec;

use crate::core::log_rotation;

mod context;
mod devices;
mod mounts;

pub use context::{CreateError, NodeContext};
use mounts::mounts;

/// Names of the labels that Swarm puts on every container of a task.
pub mod label {
    pub const TASK: &str = "com.docker.swarm.task";
    /// Empty on a plain container whose image was made from a task's container.
    pub const TASK_ID: &str = "com.docker.swarm.task.id";
    pub const TASK_NAME: &str = "com.docker.swarm.task.name";
    pub const NODE_ID: &str = "com.docker.swarm.node.id";
    pub const SERVICE_ID: &str = "com.docker.swarm.service.id";
    pub const SERVICE_NAME: &str = "com.docker.swarm.service.name";
    /// Marks a container whose volumes look local in the task's spec, but are not: on this node, they have
    /// another driver or driver options.
    pub const NON_LOCAL_DATA: &str = "skep.volume.non-local";
    /// Stores `Container::dynamic_ports`, separated by commas.
    pub const DYNAMIC_PORTS: &str = "com.docker.skep.ports";
}

/// The Engine requests that create a task's container.
#[derive(Clone, Debug, PartialEq)]
pub struct CreateParams {
    pub name: String,
    pub body: ContainerCreateBody,
    /// The networks to connect after the container is created. Engine 20.10 accepts only one network in the
    /// create request.
    pub connect: Vec<(String, NetworkConnectRequest)>,
}

/// Validates what can be checked before the image and the task's networks exist.
pub fn check(task: &TaskAssignment, context: &NodeContext) -> Result<(), CreateError> {
    let spec = expand_spec(
        &task.spec.container,
        &template_values(task, context, &task.name(&context.node_id)),
    )?;
    spec.mounts.iter().try_for_each(mounts::check)
}

pub fn create_params(task: &TaskAssignment, context: &NodeContext) -> Result<CreateParams, CreateError> {
    let name = task.name(&context.node_id);
    let spec = &expand_spec(&task.spec.container, &template_values(task, context, &name))?;
    let mut env = spec.env.clone();
    env.extend(resource_env(&task.generic));
    let mut networks = context.networks.iter();
    let first = networks.next();
    let mut host_config = host_config(task, spec, context)?;
    host_config.network_mode = first.map(|(id, _)| id.clone());
    let bindings = host_config.port_bindings.iter().flatten();
    let exposed_ports: BTreeSet<String> = bindings.map(|(port, _)| port.clone()).collect();
    let endpoints = first
        .map(|(id, attachment)| Ok::<_, CreateError>((id.clone(), endpoint(task, attachment.as_ref())?)));
    let connect: Result<Vec<_>, CreateError> = networks
        .map(|(id, attachment)| {
            let request = NetworkConnectRequest {
                container: String::new(),
                endpoint_config: Some(endpoint(task, attachment.as_ref())?),
            };
            Ok((id.clone(), request))
        })
        .collect();
    let body = ContainerCreateBody {
        hostname: non_empty_string(&spec.hostname),
        user: non_empty_string(&spec.user),
        tty: Some(spec.tty),
        open_stdin: Some(spec.open_stdin),
        env: Some(env),
        entrypoint: non_empty_list(&spec.command),
        cmd: non_empty_list(&spec.args),
        image: Some(spec.engine_image().to_string()),
        working_dir: non_empty_string(&spec.dir),
        labels: Some(labels(task, context, &name)),
        exposed_ports: Some(exposed_ports.into_iter().collect()),
        stop_signal: non_empty_string(&spec.stop_signal),
        // Docker uses this timeout when it is stopped.
        stop_timeout: spec
            .stop_grace_period
            .filter(|grace| *grace >= 0)
            .map(|grace| grace / SECOND),
        healthcheck: spec.healthcheck.as_ref().map(health_config),
        networking_config: Some(NetworkingConfig {
            endpoints_config: Some(endpoints.transpose()?.into_iter().collect()),
        }),
        host_config: Some(host_config),
        ..ContainerCreateBody::default()
    };
    Ok(CreateParams {
        name,
        body,
        connect: connect?,
    })
}

/// Converts a health check to the Engine's format. Unset values fall back to those of the image, and then to
/// the Engine's defaults.
fn health_config(config: &skep_model::HealthConfig) -> HealthConfig {
    let set = |value: i64| (value != 0).then_some(value);
    HealthConfig {
        test: Some(config.test.clone()).filter(|t| !t.is_empty()),
        interval: set(config.interval),
        timeout: set(config.timeout),
        retries: set(config.retries),
        start_period: set(config.start_period),
        start_interval: set(config.start_interval),
    }
}

/// Returns one environment variable per resource kind, such as `DOCKER_RESOURCE_GPU=UUID-1,UUID-2` (swarmkit
/// api/genericresource/string.go `EnvFormat`).
fn resource_env(resources: &[GenericResource]) -> Vec<String> {
    let mut values: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for resource in resources {
        let value = resource.name.clone();
        let value = value.unwrap_or_else(|| resource.amount.to_string());
        values.entry(&resource.kind).or_default().push(value);
    }
    values
        .into_iter()
        .map(|(kind, values)| format!("DOCKER_RESOURCE_{}={}", kind.to_uppercase(), values.join(",")))
        .collect()
}

fn host_ports(task: &TaskAssignment) -> impl Iterator<Item = &PortConfig> {
    task.ports
        .iter()
        .filter(|p| p.publish_mode() == PublishMode::Host)
}

/// Formats a port for the Engine, such as `80/tcp`.
fn container_port(port: &PortConfig) -> String {
    format!("{}/{}", port.target_port, port.protocol().as_str())
}

/// Returns the task's host-mode ports, and its ports on single addresses.
fn port_bindings(task: &TaskAssignment) -> Result<PortMap, CreateError> {
    let mut bindings = PortMap::new();
    for port in host_ports(task) {
        let binding = PortBinding {
            host_ip: None,
            host_port: Some(port.published_port.to_string()),
        };
        let port_bindings = bindings.entry(container_port(port)).or_default();
        port_bindings.get_or_insert_default().push(binding);
    }
    let label = task.spec.container.labels.get(address_ports::LABEL);
    let bound = label.map(|text| address_ports::parse(text)).transpose();
    for port in bound.map_err(CreateError::Port)?.into_iter().flatten() {
        let binding = PortBinding {
            host_ip: Some(port.address.to_string()),
            host_port: Some(port.host_port()),
        };
        let port_bindings = bindings.entry(format!("{}/{}", port.target, port.protocol.as_str()));
        port_bindings.or_default().get_or_insert_default().push(binding);
    }
    Ok(bindings)
}

fn non_empty_string(value: &str) -> Option<String> {
    (!value.is_empty()).then(|| value.to_string())
}

fn non_empty_list(values: &[String]) -> Option<Vec<String>> {
    (!values.is_empty()).then(|| values.to_vec())
}

/// The values available to the task's templates. `name` is the task's name.
pub fn template_values<'a>(
    task: &'a TaskAssignment,
    context: &'a NodeContext,
    name: &'a str,
) -> TemplateValues<'a> {
    TemplateValues {
        service_id: &task.service_id,
        service_name: &task.service.name,
        service_labels: Some(&task.service.labels),
        node_id: &context.node_id,
        node_hostname: &task.node_hostname,
        node_os: &context.os,
        node_architecture: &context.architecture,
        task_id: &task.id,
        task_name: name,
        task_slot: task.slot_or_node_id(&context.node_id),
    }
}

/// Returns the container's labels. Swarm's labels override the user's.
fn labels(task: &TaskAssignment, context: &NodeContext, name: &str) -> HashMap<String, String> {
    let user = task
        .spec
        .container
        .labels
        .iter()
        .map(|(k, v)| (k.clone(), v.clone()));
    let system = [
        (label::TASK, ""),
        (label::TASK_ID, task.id.as_str()),
        (label::TASK_NAME, name),
        (label::NODE_ID, context.node_id.as_str()),
        (label::SERVICE_ID, task.service_id.as_str()),
        (label::SERVICE_NAME, task.service.name.as_str()),
    ];
    user.chain(system.map(|(k, v)| (k.to_string(), v.to_string())))
        .collect()
}

/// Builds the container's `HostConfig`. `spec` is the task's container spec, with its templates expanded.
fn host_config(
    task: &TaskAssignment,
    spec: &ContainerSpec,
    context: &NodeContext,
) -> Result<HostConfig, CreateError> {
    let resources = task.spec.resources.clone().unwrap_or_default();
    // Reservations matter only to the scheduler.
    let limits = resources.limits.unwrap_or_default();
    let above_zero = |value: i64| (value > 0).then_some(value);
    // The Engine's limit is the sum of memory and swap; -1 means unlimited.
    let memory_swap = resources
        .swap
        .map(|swap| if swap < 0 { -1 } else { limits.memory + swap });
    let log_driver = task.spec.log_driver.as_ref().or(task.default_log_driver.as_ref());
    let limited =
        (context.log_defaults.as_ref()).and_then(|engine| log_rotation::with_limit(log_driver, engine));
    let log_config = limited.as_ref().or(log_driver).map(|driver| HostConfigLogConfig {
        typ: Some(driver.name.clone()),
        config: Some(driver.options.clone().into_iter().collect()),
    });
    let ulimits = spec.ulimits.iter().map(|u| ResourcesUlimits {
        name: Some(u.name.clone()),
        soft: Some(u.soft),
        hard: Some(u.hard),
    });
    // The spec's DNS settings also take effect on overlay networks. There, Skep's DNS server forwards queries
    // for names outside the swarm to the Engine's embedded resolver, which uses these settings.
    let mut dns = spec.dns.clone().unwrap_or_default();
    // The API accepts an empty name server, and hides an invalid one from a restored backup. The Engine would
    // refuse to start the container with either.
    dns.nameservers
        .retain(|server| !server.is_empty() && netip::is_addr(server));
    dns.nameservers
        .extend(context.docker_upstream.map(|address| address.to_string()));
    let devices = devices::devices(spec, context)?;
    let mounts = mounts(spec, context)?;
    Ok(HostConfig {
        nano_cpus: above_zero(limits.nano_cpus),
        memory: above_zero(limits.memory),
        memory_swap: memory_swap.filter(|_| limits.memory > 0),
        memory_swappiness: resources.memory_swappiness,
        oom_score_adj: Some(spec.oom_score_adj).filter(|score| *score != 0),
        security_opt: non_empty_list(&security_options(spec)),
        pids_limit: above_zero(limits.pids),
        init: spec.init,
        ulimits: Some(ulimits.collect::<Vec<_>>()).filter(|u| !u.is_empty()),
        log_config,
        mounts: Some(mounts.mounts),
        binds: non_empty_list(&mounts.binds),
        devices: devices.mappings,
        device_requests: devices.requests,
        port_bindings: Some(port_bindings(task)?),
        privileged: spec.is_privileged().then_some(true),
        cap_add: non_empty_list(&spec.capability_add),
        cap_drop: non_empty_list(&spec.capability_drop),
        dns: non_empty_list(&dns.nameservers),
        dns_search: non_empty_list(&dns.search),
        dns_options: non_empty_list(&dns.options),
        extra_hosts: non_empty_list(&extra_hosts(&spec.hosts)),
        group_add: non_empty_list(&spec.groups),
        readonly_rootfs: Some(spec.read_only),
        sysctls: Some(spec.sysctls.clone().into_iter().collect::<HashMap<_, _>>()).filter(|s| !s.is_empty()),
        ..HostConfig::default()
    })
}

/// Converts the spec's privileges to security options (moby daemon/cluster/executor/container/container.go
/// `applyPrivileges`).
fn security_options(spec: &ContainerSpec) -> Vec<String> {
    let privileges = spec.privileges.clone().unwrap_or_default();
    let mut options = Vec::new();
    if let Some(context) = privileges.selinux {
        if context.disable {
            options.push("label=disable".to_string());
        }
        let parts = [
            ("user", context.user),
            ("role", context.role),
            ("level", context.level),
            ("type", context.kind),
        ];
        let given = parts.into_iter().filter(|(_, value)| !value.is_empty());
        options.extend(given.map(|(name, value)| format!("label={name}:{value}")));
    }
    let seccomp = privileges.seccomp.unwrap_or_default();
    match seccomp.mode() {
        SeccompMode::Default => {}
        SeccompMode::Unconfined => options.push("seccomp=unconfined".to_string()),
        SeccompMode::Custom => {
            let profile = String::from_utf8_lossy(&seccomp.profile);
            options.push(format!("seccomp={profile}"));
        }
    }
    if privileges
        .app_armor
        .is_some_and(|app_armor| app_armor.mode() == AppArmorMode::Disabled)
    {
        options.push("apparmor=unconfined".to_string());
    }
    if privileges.no_new_privileges {
        options.push("no-new-privileges=true".to_string());
    }
    options
}

/// Converts entries from the API's format, `IP name alias...`, to the Engine's format, `name:ip`.
fn extra_hosts(hosts: &[String]) -> Vec<String> {
    let entry = |line: &String| -> Vec<String> {
        let mut words = line.split_whitespace();
        let Some(ip) = words.next() else { return Vec::new() };
        words.map(|name| format!("{name}:{ip}")).collect()
    };
    hosts.iter().flat_map(entry).collect()
}

/// Builds the settings of a container's endpoint on one network. An overlay endpoint gets a fixed address and
/// no aliases: the Engine must not resolve service names, because it does not know the virtual IPs. The
/// task's driver options are passed on to the Engine, which applies some of them itself, whatever the driver.
fn endpoint(
    task: &TaskAssignment,
    attachment: Option<&NetworkAttachment>,
) -> Result<EndpointSettings, CreateError> {
    let Some(attachment) = attachment else {
        return Ok(EndpointSettings::default());
    };
    let mut requested = task.spec.networks.iter();
    let requested = requested.find(|n| n.target == attachment.network_id);
    let options = requested.map(|n| n.driver_opts.clone()).unwrap_or_default();
    let options = Some(options.into_iter().collect()).filter(|o: &HashMap<_, _>| !o.is_empty());
    if v4(&attachment.addresses).is_none() {
        // The task has no fixed address on this network, so the Engine assigns one. The Engine also resolves
        // the service's name and aliases for the other containers on the network.
        let aliases = requested.map(|n| n.aliases.clone()).unwrap_or_default();
        return Ok(EndpointSettings {
            aliases: Some([vec![task.service.name.clone()], aliases].concat()),
            driver_opts: options,
            ..EndpointSettings::default()
        });
    }
    Ok(EndpointSettings {
        driver_opts: options,
        ..fixed_address_endpoint(attachment)
    })
}

/// A fixed address on an overlay.
pub fn fixed_address_endpoint(attachment: &NetworkAttachment) -> EndpointSettings {
    EndpointSettings {
        ipam_config: Some(EndpointIpamConfig {
            ipv4_address: v4(&attachment.addresses).map(|address| address.to_string()),
            ipv6_address: v6(&attachment.addresses).map(|address| address.to_string()),
            ..EndpointIpamConfig::default()
        }),
        ..EndpointSettings::default()
    }
}

#[cfg(test)]
mod tests;
