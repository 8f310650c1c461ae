//! Translates `deploy`, and its older equivalents such as `restart`, `scale` and `mem_limit`.

use skep_model::*;

use super::context::Context;
use super::dependencies::is_awaited;
use crate::core::desired_stack::ExplicitKeys;
use crate::core::project::{Service, Update};
use crate::core::scalar::Number;

pub fn mode(cx: &mut Context) -> ServiceMode {
    let replicas = cx.service.deploy.replicas.or(cx.service.scale);
    let mode = cx.service.deploy.mode.as_str();
    if mode.starts_with("global") && replicas.is_some() {
        cx.error("deploy.replicas", "a global service has one task on each node");
    }
    let replicas = replicas.unwrap_or(1);
    match (mode, is_awaited(cx.project, cx.key)) {
        ("global-job", _) | ("global", true) => ServiceMode::GlobalJob(GlobalJob {}),
        ("global", false) => ServiceMode::Global(GlobalMode {}),
        ("replicated-job", _) | ("" | "replicated", true) => ServiceMode::ReplicatedJob(ReplicatedJob {
            max_concurrent: replicas,
            total_completions: replicas,
        }),
        _ => {
            if !matches!(mode, "" | "replicated") {
                cx.error("deploy.mode", format!("unknown mode {mode}"));
            }
            ServiceMode::Replicated(ReplicatedMode {
                replicas: Some(replicas),
            })
        }
    }
}

pub fn restart(cx: &mut Context) -> Option<RestartPolicy> {
    let service = cx.service;
    if let Some(policy) = &service.deploy.restart_policy {
        return Some(RestartPolicy {
            condition: cx.parse::<RestartCondition>("deploy.restart_policy.condition", &policy.condition),
            delay: policy.delay.map(|delay| delay.0),
            max_attempts: policy.max_attempts,
            window: policy.window.map(|window| window.0),
        });
    }
    let (name, attempts) = service.restart.split_once(':').unwrap_or((&service.restart, "0"));
    let (condition, max_attempts) = match (name, attempts.parse()) {
        // A job that another service waits for, such as a database migration, is not restarted if it fails.
        // Compose does the same.
        ("", _) if is_awaited(cx.project, cx.key) => (RestartCondition::None, 0),
        ("", _) => return None,
        ("no", _) => (RestartCondition::None, 0),
        ("always" | "unless-stopped", _) => (RestartCondition::Any, 0),
        ("on-failure", Ok(attempts)) => (RestartCondition::OnFailure, attempts),
        _ => {
            cx.error("restart", "expected no, always, unless-stopped or on-failure[:N]");
            return None;
        }
    };
    Some(RestartPolicy {
        condition: condition.into(),
        max_attempts,
        ..RestartPolicy::default()
    })
}

pub fn update(cx: &mut Context, key: &str, update: Option<&Update>) -> Option<UpdateConfig> {
    update.map(|update| UpdateConfig {
        parallelism: update.parallelism.unwrap_or(1),
        delay: update.delay.0,
        failure_action: cx.parse::<FailureAction>(key, &update.failure_action),
        monitor: update.monitor.0,
        max_failure_ratio: update.max_failure_ratio,
        order: cx.parse::<UpdateOrder>(key, &update.order),
    })
}

pub fn explicit_keys(service: &Service) -> ExplicitKeys {
    let update = service.deploy.update_config.as_ref();
    let rollback = service.deploy.rollback_config.as_ref();
    ExplicitKeys {
        update_order: update.is_some_and(|update| !update.order.is_empty()),
        rollback_order: rollback.is_some_and(|rollback| !rollback.order.is_empty()),
        failure_action: update.is_some_and(|update| !update.failure_action.is_empty()),
    }
}

pub fn resources(service: &Service) -> ResourceRequirements {
    let limits = &service.deploy.resources.limits;
    let reservations = &service.deploy.resources.reservations;
    let limits = Limit {
        nano_cpus: limits.cpus.or(service.cpus).map_or(0, Number::billionths),
        memory: limits.memory.or(service.mem_limit).map_or(0, Number::integer),
        pids: limits.pids.or(service.pids_limit).map_or(0, Number::integer),
    };
    let generic = reservations
        .generic_resources
        .iter()
        .map(|resource| GenericResource {
            kind: resource.discrete_resource_spec.kind.clone(),
            name: None,
            amount: resource.discrete_resource_spec.value,
        });
    let reservations = Resources {
        nano_cpus: reservations.cpus.billionths(),
        memory: (reservations.memory.or(service.mem_reservation)).map_or(0, Number::integer),
        generic: generic.collect(),
    };
    // Compose's `memswap_limit` is memory plus swap, so subtract the memory limit. -1 means no limit.
    let swap = service.memswap_limit.map(|total| match total.integer() {
        -1 => -1,
        total => (total - limits.memory).max(0),
    });
    ResourceRequirements {
        swap: swap.filter(|_| limits.memory != 0),
        limits: Some(limits).filter(|limits| !json::is_empty(limits)),
        reservations: Some(reservations).filter(|reservations| !json::is_empty(reservations)),
        memory_swappiness: None,
    }
}

pub fn placement(cx: &mut Context) -> Placement {
    let placement = &cx.service.deploy.placement;
    let preferences = placement.preferences.iter().map(|preference| Preference {
        spread: Spread {
            descriptor: preference.spread.clone(),
        },
    });
    Placement {
        constraints: placement.constraints.clone(),
        preferences: preferences.collect(),
        max_replicas: placement.max_replicas_per_node,
        platforms: platform(cx).into_iter().collect(),
    }
}

fn platform(cx: &mut Context) -> Option<Platform> {
    let mut parts = cx.service.platform.split('/');
    let os = parts.next().filter(|os| !os.is_empty())?;
    if os != "linux" {
        cx.error("platform", "not supported: use an image for Linux");
    }
    Some(Platform {
        os: os.to_string(),
        architecture: parts.next().unwrap_or_default().to_string(),
    })
}
