//! Serves `/skep/stack`, which `skep stack deploy` queries before it changes anything. The endpoints report
//! whether the swarm would accept the entire stack, and which nodes have existing volumes.

use std::collections::BTreeSet;

use hyper::body::Incoming;
use serde::Deserialize;
use skep_model::api::stack::{RecordedVolume, StackCheck, UnrecordedVolume, UnrecordedVolumes};
use skep_model::id::object_id;
use skep_model::{
    Change, Command, CreateNetwork, CreateService, Labels, NetworkId, NetworkSpec, RemoveService,
    STACK_LABEL, ServiceSpec, UpdateService, predefined,
};
use skep_orchestrator::check::validate_change;
use skep_orchestrator::labels::Scope;
use skep_orchestrator::network::dns_zones;
use skep_orchestrator::secret_config::check_targets;
use skep_orchestrator::state::{ClusterState, mode_of, node_name};
use skep_orchestrator::volume_data::local_volumes;
use skep_orchestrator::volume_data::records::lookup;

use crate::core::query::encode;
use crate::daemon::ApiError;
use crate::events::now;
use crate::response::{ApiResult, bad_request, decode, ok, read_skep_json};
use crate::volumes::all_nodes::NodeClient;
use crate::{Api, label_checks};

/// The Engine's response to `GET /volumes`.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct EngineVolumes {
    volumes: Vec<EngineVolume>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct EngineVolume {
    name: String,
    driver: String,
    labels: Labels,
    options: Labels,
}

/// Applies the changes to a copy of the state, and returns all errors.
pub async fn check(api: &Api, body: Incoming) -> ApiResult {
    let request: StackCheck<NetworkSpec> = read_skep_json(body).await?;
    let (_, state) = api.fresh_state().await?;
    let mut state = ClusterState::clone(&state);
    let mut errors = Vec::new();
    let mut record = |title: String, result: Result<(), ApiError>| {
        errors.extend(
            result
                .err()
                .map(|error| format!("{title}: {}", without_code(&error.message))),
        );
    };
    for spec in request.networks {
        let title = format!("network {}", spec.name);
        let checked = label_checks::check(api, Scope::Network, &spec.labels, None);
        let id = object_id(rand::random());
        record(
            title,
            checked.and(apply(
                &mut state,
                Change::CreateNetwork(CreateNetwork { id: id.into(), spec }),
            )),
        );
    }
    for id in request.removed {
        record(
            format!("service {id}"),
            apply(&mut state, Change::RemoveService(RemoveService { id })),
        );
    }
    for spec in request.services {
        record(
            format!("service {}", spec.name),
            apply_service(api, &mut state, spec),
        );
    }
    ok(&errors)
}

fn without_code(message: &str) -> &str {
    message.split_once(" desc = ").map_or(message, |(_, text)| text)
}

fn apply_service(api: &Api, state: &mut ClusterState, mut spec: ServiceSpec) -> Result<(), ApiError> {
    // Only a service of the same stack is updated. If another stack has a service of this name, the names
    // conflict.
    let old = state.service_named(&spec.name).cloned();
    let old = old.filter(|old| old.spec.labels.get(STACK_LABEL) == spec.labels.get(STACK_LABEL));
    label_checks::check_service(api, &spec, old.as_ref().map(|old| &old.spec))?;
    if let Some(text) = dns_zones::port_conflict_for_service(state, &spec) {
        return Err(bad_request(text));
    }
    if old
        .as_ref()
        .is_some_and(|old| mode_of(&old.spec) != mode_of(&spec))
    {
        let text = format!(
            "its mode cannot change to {}: run 'docker service rm {}' first. Its anonymous volumes then start empty, but not an empty VOLUME below a named volume",
            mode_of(&spec),
            spec.name
        );
        return Err(bad_request(text));
    }
    // The secrets and configs may not exist yet, so check only their target paths in the container.
    let container = &mut spec.task.container;
    for reference in container.secrets.iter_mut().chain(&mut container.configs) {
        reference.id = reference.name.as_str().into();
    }
    check_targets(container).map_err(|rejection| ApiError::from(&rejection))?;
    container.secrets.clear();
    container.configs.clear();
    for attachment in &mut spec.task.networks {
        attachment.target = network_id(state, &attachment.target)?;
    }
    let change = match old {
        Some(old) => Change::UpdateService(UpdateService {
            id: old.id.clone(),
            version: old.meta.version,
            spec,
            rollback: false,
        }),
        None => Change::CreateService(CreateService {
            id: object_id(rand::random()).into(),
            spec,
        }),
    };
    apply(state, change)
}

/// Returns the id of the network with this name. A missing network has been refused, and that error is already
/// reported. A placeholder is created for it, so that each service on it gets only its own errors.
fn network_id(state: &mut ClusterState, name: &str) -> Result<NetworkId, ApiError> {
    let id = state.network_named(name).map(|network| network.id.clone());
    if let Some(id) = id.or_else(|| Some(predefined(name)?.id)) {
        return Ok(id);
    }
    let id = NetworkId::from(object_id(rand::random()));
    let placeholder = |name: String| {
        let spec = NetworkSpec {
            name,
            ..NetworkSpec::default()
        };
        Change::CreateNetwork(CreateNetwork { id: id.clone(), spec })
    };
    // The name itself may be the reason for the refusal.
    apply(state, placeholder(name.to_string())).or_else(|_| apply(state, placeholder(id.to_string())))?;
    Ok(id)
}

fn apply(state: &mut ClusterState, change: Change) -> Result<(), ApiError> {
    validate_change(&change).map_err(|rejection| ApiError::from(&rejection))?;
    let command = Command {
        now: now(),
        change: Some(change),
        request_id: None,
    };
    let rejection = state.apply(state.index + 1, &command).rejection;
    rejection.map_or(Ok(()), |rejection| Err(ApiError::from(&rejection)))
}

/// Lists where the swarm's records place the data of local volumes. Queries no node.
pub async fn records(api: &Api) -> ApiResult {
    let (_, state) = api.fresh_state().await?;
    let all = state.volumes.values();
    let with_data = all.filter(|record| record.has_data() && lookup::is_pinned(&state, record));
    let records = with_data.filter_map(|record| {
        Some(RecordedVolume {
            name: record.name.clone(),
            node: node_name(state.nodes.get(&record.node_id)?).to_string(),
            users: record.users.clone(),
        })
    });
    ok(&records.collect::<Vec<_>>())
}

/// Queries every node for its volumes.
pub async fn volumes(api: &Api) -> ApiResult {
    let (_, state) = api.fresh_state().await?;
    let client = NodeClient { api, state: &state };
    let paths = ["true", "false"].map(|value| {
        format!(
            "/volumes?filters={}",
            encode(&format!(r#"{{"dangling":["{value}"]}}"#))
        )
    });
    let (unused, used) = tokio::join!(client.get_from_all(&paths[0]), client.get_from_all(&paths[1]));
    let mut volumes = Vec::new();
    let mut unreachable = BTreeSet::new();
    let recorded = state.volumes.values().filter(|record| {
        lookup::is_protected(&state, record) || record.has_data() && !lookup::is_gone(&state, record)
    });
    let mut known_names = BTreeSet::from_iter(recorded.map(|record| record.name.clone()));
    for ((responses, silent), is_in_use) in [(unused, false), (used, true)] {
        unreachable.extend(silent);
        for (node, response) in responses {
            let found = decode::<EngineVolumes>(response)?.volumes;
            known_names.extend(found.iter().map(|volume| volume.name.clone()));
            let unrecorded = found.into_iter().filter(|volume| {
                let is_recorded = local_volumes::named(&state, &volume.name).any(|record| record.has_data());
                volume.driver == "local" && volume.options.is_empty() && !is_recorded
            });
            volumes.extend(unrecorded.map(|volume| UnrecordedVolume {
                name: volume.name,
                node: node_name(node).to_string(),
                labels: volume.labels,
                is_in_use,
            }));
        }
    }
    ok(&UnrecordedVolumes {
        volumes,
        known_names,
        unreachable: unreachable.into_iter().collect(),
    })
}
