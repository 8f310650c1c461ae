//! Ignores service options that are newer than the client's API version, such as sysctls, capabilities,
//! ulimits and jobs. moby ignores them too (daemon/server/router/swarm/helpers.go adjustForAPIVersion).
//! Responses are the same for all versions. `engine_compat.rs` handles options that an older Docker Engine
//! lacks.

use skep_model::{ContainerSpec, Placement, ResourceRequirements, ServiceMode, ServiceSpec};

use super::version::ApiVersion;

/// A function that resets one option of a spec, as if the client had omitted it.
type ResetFn = fn(&mut ServiceSpec);

/// The options that old API versions lack. Each entry has the first minor version that supports the option,
/// and a function that resets it.
const VERSIONED_OPTIONS: &[(u32, ResetFn)] = &[
    (40, |spec| container(spec).sysctls.clear()),
    (40, |spec| placement(spec, |placement| placement.max_replicas = 0)),
    (41, |spec| container(spec).capability_add.clear()),
    (41, |spec| container(spec).capability_drop.clear()),
    (41, |spec| container(spec).ulimits.clear()),
    (41, |spec| {
        resources(spec, |resources| {
            if let Some(limits) = &mut resources.limits {
                limits.pids = 0;
            }
        });
    }),
    (41, |spec| {
        if let Some(ServiceMode::ReplicatedJob(_) | ServiceMode::GlobalJob(_)) = spec.mode {
            spec.mode = None;
        }
    }),
    (44, |spec| {
        if let Some(privileges) = &mut container(spec).privileges {
            (privileges.seccomp, privileges.app_armor) = (None, None);
            privileges.no_new_privileges = false;
        }
    }),
    (44, |spec| {
        if let Some(health) = &mut container(spec).healthcheck {
            health.start_interval = 0;
        }
    }),
    (46, |spec| {
        for mount in &mut container(spec).mounts {
            mount.tmpfs.options.clear();
        }
    }),
    (46, |spec| container(spec).oom_score_adj = 0),
    (52, |spec| {
        resources(spec, |resources| {
            (resources.swap, resources.memory_swappiness) = (None, None);
        });
    }),
];

fn container(spec: &mut ServiceSpec) -> &mut ContainerSpec {
    &mut spec.task.container
}

fn placement(spec: &mut ServiceSpec, change: fn(&mut Placement)) {
    spec.task.placement.as_mut().map(change);
}

fn resources(spec: &mut ServiceSpec, change: fn(&mut ResourceRequirements)) {
    spec.task.resources.as_mut().map(change);
}

/// Resets all options that are newer than the client's API version. Without a version, nothing is reset.
pub fn adjust(version: Option<ApiVersion>, spec: &mut ServiceSpec) {
    let Some(version) = version else { return };
    for (minor, reset) in VERSIONED_OPTIONS {
        if version < ApiVersion::v1(*minor) {
            reset(spec);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn adjusted(version: &str, spec: &Value) -> Value {
        let mut spec: ServiceSpec = serde_json::from_value(spec.clone()).unwrap();
        adjust(ApiVersion::parse(version), &mut spec);
        serde_json::to_value(&spec).unwrap()
    }

    #[test]
    fn options_are_dropped_below_their_api_version() {
        let spec = |mode: Value, options: Option<Value>, score: Option<i64>, replicas: Option<u64>| {
            let mut spec = json!({
                "Labels": {}, "Mode": mode,
                "TaskTemplate": {
                    "ContainerSpec": {"Image": "i", "Mounts": [{"Type": "tmpfs", "TmpfsOptions": {"SizeBytes": 1}}]},
                    "Placement": {"Constraints": ["node.role==manager"]},
                    "ForceUpdate": 0,
                },
            });
            let container = &mut spec["TaskTemplate"]["ContainerSpec"];
            if let (Some(options), Some(score)) = (options, score) {
                container["Mounts"][0]["TmpfsOptions"]["Options"] = options;
                container["OomScoreAdj"] = json!(score);
            }
            if let Some(replicas) = replicas {
                spec["TaskTemplate"]["Placement"]["MaxReplicas"] = json!(replicas);
            }
            spec
        };
        let job = json!({"ReplicatedJob": {"MaxConcurrent": 1, "TotalCompletions": 1}});
        let one = json!({"Replicated": {"Replicas": 1}});
        let newest = spec(job.clone(), Some(json!([["noexec"]])), Some(5), Some(2));
        assert_eq!(adjusted("1.53", &newest), newest);
        assert_eq!(adjusted("1.45", &newest), spec(job, None, None, Some(2)));
        assert_eq!(adjusted("1.40", &newest), spec(one.clone(), None, None, Some(2)));
        assert_eq!(adjusted("1.39", &newest), spec(one, None, None, None));
    }
}
