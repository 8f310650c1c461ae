//! Checks the container options of a service: image, stop grace period, name servers, mounts and health
//! check. The errors begin with "ContainerSpec:", as in "ContainerSpec: duplicate mount point".
//!
//! These checks are no stricter than in Swarm, because a rejection would stop `docker stack deploy` after it
//! has created only some of the services. A spec may pass although no node can create its container. The
//! error then appears in the task's status.

use std::collections::BTreeSet;

use skep_model::*;

use crate::errors::invalid;

/// The shortest duration that the Engine accepts in a health check, in nanoseconds.
const MIN_HEALTH_DURATION: Nanos = 1_000_000;

/// Checks a container spec whose templates are already expanded.
pub fn validate_spec(spec: &ContainerSpec) -> Result<(), Rejection> {
    if spec.image.is_empty() {
        return Err(invalid("ContainerSpec: image reference must be provided"));
    }
    if spec.stop_grace_period.is_some_and(|p| p < 0) {
        return Err(invalid("ContainerSpec: stop-grace-period cannot be negative"));
    }
    let mut servers = spec.dns.iter().flat_map(|dns| &dns.nameservers);
    if let Some(server) = servers.find(|server| !netip::is_addr(server)) {
        return Err(invalid(format!(
            "ContainerSpec: name server {server:?} is not an IP address"
        )));
    }
    let mut targets = BTreeSet::new();
    for mount in &spec.mounts {
        if !targets.insert(&mount.target) {
            return Err(invalid(format!(
                "ContainerSpec: duplicate mount point: {}",
                mount.target
            )));
        }
    }
    match &spec.healthcheck {
        Some(config) => validate_health_check(config),
        None => Ok(()),
    }
}

/// Checks the health check settings, like swarmkit manager/controlapi/service.go `validateHealthCheck`.
fn validate_health_check(config: &HealthConfig) -> Result<(), Rejection> {
    let times = [
        ("Interval", config.interval),
        ("Timeout", config.timeout),
        ("StartPeriod", config.start_period),
        ("StartInterval", config.start_interval),
    ];
    for (name, time) in times {
        if time != 0 && time < MIN_HEALTH_DURATION {
            return Err(invalid(format!(
                "ContainerSpec: {name} in HealthConfig cannot be less than 1ms"
            )));
        }
    }
    if config.retries < 0 {
        return Err(invalid(
            "ContainerSpec: Retries in HealthConfig cannot be negative",
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_validation_rejects_duplicates_and_defers_node_errors() {
        let mount = |kind: MountKind, source: &str, target: &str| Mount {
            kind: kind.into(),
            source: source.into(),
            target: target.into(),
            ..Mount::default()
        };
        let mut spec = ContainerSpec {
            image: "busybox".into(),
            mounts: vec![
                mount(MountKind::Volume, "data", "relative"),
                mount(MountKind::Tmpfs, "x", "/tmp"),
            ],
            ..ContainerSpec::default()
        };
        assert_eq!(validate_spec(&spec), Ok(()));
        spec.mounts.push(mount(MountKind::Volume, "data", "/tmp"));
        let refused = validate_spec(&spec).unwrap_err();
        assert_eq!(refused.message, "ContainerSpec: duplicate mount point: /tmp");
    }
}
