//! Serves `POST /skep/ui`, which turns the dashboard (crate `agent/dashboard/`) on or off.
//! `control/orchestrator/src/dashboard_settings.rs` defines the settings.

use hyper::body::Incoming;
use skep_manager::{Manager, dashboard_cert};
use skep_model::api::EmptyResponse;
use skep_model::api::ui::SetUi;
use skep_model::id::object_id;
use skep_model::{
    Change, CreateSecretOrConfig, RemoveSecretOrConfig, SecretOrConfigKind, SecretOrConfigSpec,
};
use skep_orchestrator::dashboard_settings::{
    CERTIFICATE_LABEL, CHANGES_LABEL, LISTEN_LABEL, SECRET_NAME, certificate, parse_listen_address,
};
use skep_orchestrator::state::{ClusterState, node_name};

use crate::Api;
use crate::daemon::ApiError;
use crate::response::{ApiResult, bad_request, internal, ok, read_skep_json};
use crate::swarm::set_labels;

pub async fn update_settings(api: &Api, body: Incoming) -> ApiResult {
    let request: SetUi = read_skep_json(body).await?;
    let address = request.listen.as_deref().map(parse_listen_address).transpose();
    let address = address.map_err(bad_request)?.map(|address| address.to_string());
    let (manager, state) = api.fresh_state().await?;
    let is_on = address.is_some();
    if is_on && certificate(&state).is_none() {
        create_certificate(&manager, &state).await?;
    }
    let changes = (is_on && request.allow_changes).then(|| "true".to_string());
    set_labels(api, vec![(LISTEN_LABEL, address), (CHANGES_LABEL, changes)]).await?;
    if let Some(secret) = certificate(&state).filter(|_| !is_on) {
        let change = RemoveSecretOrConfig {
            kind: SecretOrConfigKind::Secret.into(),
            id: secret.id.clone(),
        };
        manager.propose(Change::RemoveSecretOrConfig(change)).await?;
    }
    ok(&EmptyResponse {})
}

async fn create_certificate(manager: &Manager, state: &ClusterState) -> Result<(), ApiError> {
    let managers = state.nodes.values().filter(|node| node.raft_id != 0);
    let names = managers.flat_map(|node| [node_name(node).to_string(), node.address.clone()]);
    let loopback_names = ["localhost", "127.0.0.1", "::1"].map(String::from);
    let pem = dashboard_cert::certificate(loopback_names.into_iter().chain(names))
        .map_err(|error| internal(format!("create the dashboard's certificate: {error}")))?;
    let change = CreateSecretOrConfig {
        kind: SecretOrConfigKind::Secret.into(),
        id: object_id(rand::random()).into(),
        spec: SecretOrConfigSpec {
            name: SECRET_NAME.to_string(),
            labels: [(CERTIFICATE_LABEL.to_string(), String::new())].into(),
            data: pem.into(),
            templating: None,
        },
    };
    manager.propose(Change::CreateSecretOrConfig(change)).await?;
    Ok(())
}
