//! Finds the service, task, node, network, secret, config or floating IP that a user named. Tries the full
//! id, then the name, then an id prefix. Returns the errors "... not found" and "... is ambiguous".

use std::sync::Arc;

use skep_model::*;
use skep_orchestrator::state::{ClusterState, RecordKey, Records, task_name};

/// A failed lookup. The messages are those of moby daemon/cluster/helpers.go.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FindError {
    #[error("{kind} {reference} not found")]
    NotFound { kind: &'static str, reference: String },
    #[error("{kind} {reference} is ambiguous ({count} matches found)")]
    Ambiguous {
        kind: &'static str,
        reference: String,
        count: usize,
    },
}

fn find<'a, T, K: RecordKey>(
    kind: &'static str,
    objects: &'a Records<T, K>,
    reference: &str,
    name: impl Fn(&T) -> &str,
) -> Result<&'a Arc<T>, FindError> {
    let not_found = || FindError::NotFound {
        kind,
        reference: reference.to_string(),
    };
    if reference.is_empty() {
        return Err(not_found());
    }
    if let Some(object) = objects.get(reference) {
        return Ok(object);
    }
    let mut matches: Vec<&Arc<T>> = objects
        .values()
        .filter(|object| name(object) == reference)
        .collect();
    if matches.is_empty() {
        matches = objects
            .iter_from(|id| id.as_ref() < reference)
            .take_while(|(id, _)| id.as_ref().starts_with(reference))
            .map(|(_, object)| object)
            .collect();
    }
    match matches.as_slice() {
        [] => Err(not_found()),
        [only] => Ok(only),
        many => Err(FindError::Ambiguous {
            kind,
            reference: reference.to_string(),
            count: many.len(),
        }),
    }
}

pub fn node<'a>(state: &'a ClusterState, reference: &str) -> Result<&'a Arc<Node>, FindError> {
    find("node", &state.nodes, reference, |node| {
        node.description.as_ref().map_or("", |d| d.hostname.as_str())
    })
}

pub fn service<'a>(state: &'a ClusterState, reference: &str) -> Result<&'a Arc<Service>, FindError> {
    find("service", &state.services, reference, |service| {
        &service.spec.name
    })
}

pub fn task<'a>(state: &'a ClusterState, reference: &str) -> Result<&'a Arc<Task>, FindError> {
    if let Some((_, rest)) = reference.split_once('.')
        && let Some((_, id)) = rest.split_once('.')
        && let Some(task) = state.tasks.get(id)
        && task_name(task) == reference
    {
        return Ok(task);
    }
    find("task", &state.tasks, reference, |_| "")
}

pub fn network<'a>(state: &'a ClusterState, reference: &str) -> Result<&'a Arc<Network>, FindError> {
    find("network", &state.networks, reference, |network| {
        &network.spec.name
    })
}

pub fn secret_or_config<'a>(
    state: &'a ClusterState,
    kind: SecretOrConfigKind,
    reference: &str,
) -> Result<&'a Arc<SecretOrConfig>, FindError> {
    find(
        kind.as_str(),
        state.secrets_or_configs(kind),
        reference,
        |object| &object.spec.name,
    )
}

/// Finds a floating IP by address, with or without its prefix length, or by id.
pub fn floating_ip<'a>(state: &'a ClusterState, reference: &str) -> Result<&'a Arc<FloatingIp>, FindError> {
    match parse_ip(reference).and_then(|address| state.floating_ip(address)) {
        Some(found) => Ok(found),
        None => find("floating IP", &state.floating_ips, reference, |_| ""),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state(services: &[(&str, &str)]) -> ClusterState {
        let mut state = ClusterState::default();
        for (id, name) in services {
            let mut service = Service {
                id: (*id).into(),
                ..Service::default()
            };
            service.spec.name = name.to_string();
            state.services.insert((*id).into(), Arc::new(service));
        }
        state
    }

    #[test]
    fn lookup_prefers_id_then_name_then_prefix() {
        let state = state(&[("ab1", "x"), ("ab2", "ab1"), ("cd", "ab")]);
        assert_eq!(service(&state, "ab1").unwrap().id, "ab1");
        assert_eq!(service(&state, "ab").unwrap().id, "cd");
        assert_eq!(service(&state, "ab2").unwrap().id, "ab2");
        assert_eq!(service(&state, "c").unwrap().id, "cd");
        assert_eq!(
            service(&state, "a").unwrap_err().to_string(),
            "service a is ambiguous (2 matches found)"
        );
        assert_eq!(
            service(&state, "z").unwrap_err().to_string(),
            "service z not found"
        );
        assert!(service(&state, "").is_err());
    }
}
