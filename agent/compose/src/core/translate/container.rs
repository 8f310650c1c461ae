//! Translates the options of a service's containers, except mounts, secrets and configs.

use std::collections::BTreeSet;

use skep_model::device_label::LABEL as DEVICES_LABEL;
use skep_model::*;
use skep_template::spec::expand_with_placeholders;

use super::context::Context;
use super::dependencies::is_awaited;
use crate::core::project::{self, Device, DeviceRequest, Healthcheck, Service};

const ALL_CAPABILITIES: &str = "ALL";

pub fn translate(cx: &mut Context, image: String) -> ContainerSpec {
    let service = cx.service;
    if !matches!(service.isolation.as_str(), "" | "default") {
        cx.error("isolation", "not supported: remove it");
    }
    let mut labels = cx.with_namespace(&service.labels);
    let devices = devices(cx);
    if !devices.is_empty() {
        labels.insert(DEVICES_LABEL.to_string(), devices.join(","));
    }
    if service.privileged {
        labels.insert(PRIVILEGED_LABEL.to_string(), "true".to_string());
    }
    let (command, args) = command(cx);
    let capability_add = capabilities(&service.cap_add);
    let capability_drop = &capabilities(&service.cap_drop) - &capability_add;
    let dns = DnsConfig {
        nameservers: service.dns.clone(),
        search: service.dns_search.clone(),
        options: service.dns_opt.clone(),
    };
    ContainerSpec {
        image,
        labels,
        command,
        args,
        hostname: service.hostname.clone(),
        env: environment(service),
        dir: service.working_dir.clone(),
        user: service.user.clone(),
        groups: service.group_add.clone(),
        privileges: Some(privileges(cx)),
        init: service.init,
        stop_signal: service.stop_signal.clone(),
        tty: service.tty,
        open_stdin: service.stdin_open,
        read_only: service.read_only,
        stop_grace_period: service.stop_grace_period.map(|period| period.0),
        healthcheck: match &service.healthcheck {
            Some(check) => Some(healthcheck(check)),
            // Disable the image's health check for a job that another service waits for, such as a database
            // migration. That check usually probes a server, so the swarm would kill the job as unhealthy.
            None => is_awaited(cx.project, cx.key).then(disabled_healthcheck),
        },
        hosts: hosts(cx),
        dns: Some(dns).filter(|dns| !json::is_empty(dns)),
        sysctls: service.sysctls.clone(),
        capability_add: capability_add.into_iter().collect(),
        capability_drop: capability_drop.into_iter().collect(),
        ulimits: service.ulimits.iter().map(ulimit).collect(),
        oom_score_adj: service.oom_score_adj,
        ..ContainerSpec::default()
    }
}

/// Returns the entry point and its arguments.
fn command(cx: &mut Context) -> (Vec<String>, Vec<String>) {
    let args = cx.service.command.clone().unwrap_or_default();
    match &cx.service.entrypoint {
        // A service spec cannot clear the image's entry point. Get the same effect by making the command the
        // entry point.
        Some(entrypoint) if entrypoint.is_empty() => {
            if args.is_empty() {
                cx.error("entrypoint", "an empty entrypoint needs a command");
            }
            (args, Vec::new())
        }
        entrypoint => (entrypoint.clone().unwrap_or_default(), args),
    }
}

fn environment(service: &Service) -> Vec<String> {
    let entries = service.environment.iter().map(|(name, value)| match value {
        Some(value) => format!("{name}={value}"),
        None => name.clone(),
    });
    let mut entries: Vec<String> = entries.collect();
    entries.sort();
    entries
}

/// Escapes the environment values that are not valid templates, so that the container gets them unchanged.
/// Call this after setting the service's labels, because templates can refer to labels.
pub fn escape_environment(spec: &mut ServiceSpec) {
    let mut probe = ServiceSpec {
        labels: spec.labels.clone(),
        ..ServiceSpec::default()
    };
    for variable in &mut spec.task.container.env {
        probe.task.container.env = vec![variable.clone()];
        if expand_with_placeholders(&probe).is_err()
            && let Some((name, value)) = variable.split_once('=')
        {
            *variable = format!("{name}={}", value.replace("{{", r#"{{"{{"}}"#));
        }
    }
}

fn hosts(cx: &Context) -> Vec<String> {
    let entries = cx.service.extra_hosts.iter();
    let entries = entries.filter_map(|entry| entry.split_once(['=', ':']));
    let hosts: Vec<String> = entries
        .map(|(name, address)| format!("{address} {name}"))
        .collect();
    // Keep the existing order if the entries are the same. Compose sorts them and `docker stack deploy` does
    // not, so the order alone could cause an update.
    let existing = cx.existing.map(|spec| &spec.task.container.hosts);
    let is_same = |existing: &&Vec<String>| BTreeSet::from_iter(*existing) == BTreeSet::from_iter(&hosts);
    existing.filter(is_same).cloned().unwrap_or(hosts)
}

fn capabilities(names: &[String]) -> BTreeSet<String> {
    let names = names.iter().map(|name| name.trim().to_ascii_uppercase());
    let names: BTreeSet<String> = names.collect();
    if names.contains(ALL_CAPABILITIES) {
        return BTreeSet::from([ALL_CAPABILITIES.to_string()]);
    }
    let prefixed = names
        .iter()
        .map(|name| format!("CAP_{}", name.trim_start_matches("CAP_")));
    prefixed.collect()
}

fn privileges(cx: &mut Context) -> Privileges {
    let mut privileges = Privileges::default();
    for option in &cx.service.security_opt {
        match option.split_once(['=', ':']).unwrap_or((option, "true")) {
            ("no-new-privileges", value @ ("true" | "false")) => {
                privileges.no_new_privileges = value == "true"
            }
            ("label", "disable") => privileges.selinux.get_or_insert_default().disable = true,
            ("seccomp", "unconfined") => {
                let seccomp = privileges.seccomp.get_or_insert_default();
                seccomp.set_mode(SeccompMode::Unconfined);
            }
            ("apparmor", "unconfined") => {
                let app_armor = privileges.app_armor.get_or_insert_default();
                app_armor.set_mode(AppArmorMode::Disabled);
            }
            _ => cx.error("security_opt", format!("{option} is not supported: remove it")),
        }
    }
    privileges
}

fn disabled_healthcheck() -> HealthConfig {
    HealthConfig {
        test: vec!["NONE".to_string()],
        ..HealthConfig::default()
    }
}

fn healthcheck(check: &Healthcheck) -> HealthConfig {
    if check.disable {
        return disabled_healthcheck();
    }
    HealthConfig {
        test: check.test.clone(),
        interval: check.interval.0,
        timeout: check.timeout.0,
        retries: check.retries,
        start_period: check.start_period.0,
        start_interval: check.start_interval.0,
    }
}

fn ulimit((name, limit): (&String, &project::Ulimit)) -> Ulimit {
    let (soft, hard) = match *limit {
        project::Ulimit::Both(limit) => (limit, limit),
        project::Ulimit::Each { soft, hard } => (soft, hard),
    };
    Ulimit {
        name: name.clone(),
        soft,
        hard,
    }
}

/// Returns the entries of the label [`DEVICES_LABEL`]: paths and CDI names.
fn devices(cx: &mut Context) -> Vec<String> {
    let service = cx.service;
    let mut devices: Vec<String> = service.labels.get(DEVICES_LABEL).cloned().into_iter().collect();
    devices.extend(service.devices.iter().map(|device| match device {
        Device::Long {
            source,
            target,
            permissions,
        } if source.starts_with('/') => {
            let target = if target.is_empty() { source } else { target };
            format!("{source}:{target}:{permissions}")
                .trim_end_matches(':')
                .to_string()
        }
        Device::Short(source) | Device::Long { source, .. } => source.clone(),
    }));
    for request in service
        .gpus
        .iter()
        .chain(&service.deploy.resources.reservations.devices)
    {
        devices.extend(cdi_names(cx, request));
    }
    devices
}

fn cdi_names(cx: &mut Context, request: &DeviceRequest) -> Vec<String> {
    let gpu = |id: &str| format!("nvidia.com/gpu={id}");
    match (request.driver.as_str(), request.count.integer()) {
        ("cdi", _) => request.device_ids.clone(),
        ("" | "nvidia", _) if !request.device_ids.is_empty() => {
            request.device_ids.iter().map(|id| gpu(id)).collect()
        }
        ("" | "nvidia", ..=0) => vec![gpu("all")],
        ("" | "nvidia", count) => (0..count).map(|id| gpu(&id.to_string())).collect(),
        (driver, _) => {
            let text = format!("the driver {driver} is not supported: list the device's CDI name or path");
            cx.error("devices", text);
            Vec::new()
        }
    }
}
