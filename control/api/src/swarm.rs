//! Handles `docker swarm init`, `join`, `update`, `leave`, `ca` and `unlock`, and `skep swarm encrypt-all`.
//! Checks the data path port, the subnet size and the certificate expiry. Also builds the swarm section of
//! `docker info`, with warnings (for example, if the swarm has two managers).

use hyper::StatusCode;
use hyper::body::Incoming;
use serde::Deserialize;
use serde_json::{Value, json};
use skep_manager::{Authority, AuthorityError, ControlError, Manager, UnlockKey, token};
use skep_model::api::net::{Encryption, SetEncryption};
use skep_model::{
    Availability, Change, Cluster, ClusterSpec, Code, RestoreInfo, RootRotation, StringEnum, Timestamp,
    UpdateCluster, netip,
};
use skep_orchestrator::labels::Scope;
use skep_orchestrator::network::{connectivity, encryption};
use skep_orchestrator::restore_warning::restore_warning;
use skep_orchestrator::state::ClusterState;

use crate::core::dto::cluster::ClusterInfo;
use crate::core::query::Query;
use crate::core::unsupported;
use crate::daemon::{ApiError, InitRequest, JoinRequest, Member, Membership};
use crate::events::now;
use crate::nodes::is_manager;
use crate::response::{
    ApiResult, LOCKED_MESSAGE, api_error, bad_request, bool_value, decode, empty, not_implemented, ok,
    read_json, read_skep_json, require_manager, rpc_error, unavailable, version_index,
};
use crate::{Api, label_checks};

#[derive(Deserialize, Default)]
#[serde(rename_all = "PascalCase", default)]
struct InitBody {
    listen_addr: String,
    advertise_addr: String,
    data_path_addr: String,
    data_path_port: u32,
    default_addr_pool: Vec<String>,
    subnet_size: u32,
    force_new_cluster: bool,
    auto_lock_managers: bool,
    availability: String,
    spec: Value,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "PascalCase", default)]
struct UnlockBody {
    unlock_key: String,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "PascalCase", default)]
struct JoinBody {
    listen_addr: String,
    advertise_addr: String,
    data_path_addr: String,
    remote_addrs: Vec<String>,
    join_token: String,
    availability: String,
}

fn refuse_if_member(membership: &Membership) -> Result<(), ApiError> {
    match membership {
        // `Broken` means that the stored swarm data is incomplete, or that a membership change was
        // interrupted. Let the request pass: the `NodeDaemon` decides whether the operation may be retried.
        Membership::Inactive | Membership::Broken { .. } => Ok(()),
        _ => Err(unavailable(
            "This node is already part of a swarm. Use \"docker swarm leave\" to leave this swarm and join another one.",
        )),
    }
}

/// Rejects an empty listen address, like `validateAddr` in moby daemon/cluster/swarm.go.
fn check_listen(address: &str) -> Result<(), ApiError> {
    if address.is_empty() {
        return Err(bad_request("invalid ListenAddr \"\": invalid empty address"));
    }
    Ok(())
}

fn parse_availability(text: &str) -> Result<Availability, ApiError> {
    if text.is_empty() {
        return Ok(Availability::Active);
    }
    Availability::parse(text).ok_or_else(|| bad_request(Availability::error_message(text)))
}

/// Creates a swarm, and responds with the node id as a bare JSON string.
pub async fn init(api: &Api, body: Incoming) -> ApiResult {
    let body: InitBody = read_json(body).await?;
    api.daemon.wait_idle().await;
    let membership = api.daemon.membership();
    match &membership {
        _ if !body.force_new_cluster => refuse_if_member(&membership)?,
        Membership::Manager(..) | Membership::Inactive | Membership::Broken { .. } => {}
        // Allow `--force-new-cluster` on a manager that fails to start, for example because its listen
        // address belongs to another host.
        Membership::Pending { error } if !error.is_empty() => {}
        Membership::Worker(_) if api.daemon.has_retained_store() => {}
        _ => drop(require_manager(membership)?),
    }
    check_listen(&body.listen_addr)?;
    let port = body.data_path_port;
    if port != 0 && !(1024..=49151).contains(&port) {
        return Err(bad_request(format!(
            "Datapath port number is not in valid range (1024-49151) : {port}"
        )));
    }
    let mut spec = parse_spec(body.spec)?;
    label_checks::check(api, Scope::Swarm, &spec.labels, None)?;
    spec.encryption.auto_lock_managers |= body.auto_lock_managers;
    check_pools(&body.default_addr_pool, body.subnet_size)?;
    let node_id = api
        .daemon
        .init(InitRequest {
            listen_addr: body.listen_addr,
            advertise_addr: body.advertise_addr,
            data_path_addr: body.data_path_addr,
            data_path_port: body.data_path_port,
            default_addr_pool: body.default_addr_pool,
            subnet_size: body.subnet_size,
            availability: parse_availability(&body.availability)?,
            force_new_cluster: body.force_new_cluster,
            spec,
        })
        .await?;
    ok(&node_id)
}

/// Validates the default address pools, like `validateDefaultAddrPool` in moby daemon/cluster/listen_addr.go.
fn check_pools(pools: &[String], size: u32) -> Result<(), ApiError> {
    let size = if size == 0 { 24 } else { size };
    if !pools.is_empty() && size > 29 {
        return Err(bad_request(format!("subnet size is out of range: {size}")));
    }
    for pool in pools {
        let Some(network) = netip::parse_prefix(pool) else {
            return Err(bad_request(format!("invalid address pool {pool:?}: not a CIDR")));
        };
        if network.network().is_unspecified() {
            return Err(bad_request(format!(
                "invalid address pool {pool:?}: it contains the unspecified address"
            )));
        }
        if size < u32::from(network.prefix_len()) {
            return Err(bad_request(format!(
                "invalid CIDR: {pool:?}. Subnet size is too small for pool: {size}"
            )));
        }
    }
    Ok(())
}

fn parse_spec(body: Value) -> Result<ClusterSpec, ApiError> {
    if let Some(feature) = unsupported::swarm_feature(&body) {
        return Err(not_implemented(feature));
    }
    let mut spec: ClusterSpec = decode(if body.is_null() { json!({}) } else { body })?;
    if !matches!(spec.name.as_str(), "" | "default") {
        return Err(bad_request("swarm spec must be named \"default\""));
    }
    let hour = 3600 * 1_000_000_000;
    if spec.ca.node_cert_expiry != 0 && spec.ca.node_cert_expiry < hour {
        return Err(rpc_error(
            Code::InvalidArgument,
            "minimum certificate expiry time is: 1h0m0s",
        ));
    }
    if spec.dispatcher.heartbeat_period < 0 {
        return Err(rpc_error(
            Code::InvalidArgument,
            "heartbeat time period cannot be a negative duration",
        ));
    }
    spec.name = "default".to_string();
    Ok(spec)
}

pub async fn join(api: &Api, body: Incoming) -> ApiResult {
    let body: JoinBody = read_json(body).await?;
    api.daemon.wait_idle().await;
    refuse_if_member(&api.daemon.membership())?;
    check_listen(&body.listen_addr)?;
    if body.remote_addrs.is_empty() {
        return Err(bad_request("at least 1 RemoteAddr is required to join"));
    }
    if body.join_token.is_empty() {
        return Err(bad_request("join token is necessary"));
    }
    api.daemon
        .join(JoinRequest {
            listen_addr: body.listen_addr,
            advertise_addr: body.advertise_addr,
            data_path_addr: body.data_path_addr,
            remote_addrs: body.remote_addrs,
            join_token: body.join_token,
            availability: parse_availability(&body.availability)?,
        })
        .await?;
    empty(StatusCode::OK)
}

pub async fn leave(api: &Api, query: &Query) -> ApiResult {
    let force = query.flag("force");
    api.daemon.wait_idle().await;
    match api.daemon.membership() {
        Membership::Inactive => return Err(unavailable("This node is not part of a swarm")),
        Membership::Locked { .. } if !force => {
            return Err(unavailable(
                "Swarm is encrypted and locked. Please unlock it first or use `--force` to ignore this message.",
            ));
        }
        _ => {}
    }
    api.daemon.leave(force).await?;
    empty(StatusCode::OK)
}

pub fn inspect(api: &Api) -> ApiResult {
    let manager = require_manager(api.daemon.membership())?;
    let state = manager.state().borrow().clone();
    let cluster = state
        .cluster
        .as_ref()
        .ok_or_else(|| unavailable("This node is not a swarm manager. Manager is being prepared or has trouble connecting to the cluster."))?;
    let mut value = json!(ClusterInfo::from(cluster.as_ref()));
    value["JoinTokens"] = json!({"Worker": cluster.worker_token, "Manager": cluster.manager_token});
    ok(&value)
}

pub async fn update(api: &Api, body: Incoming, query: &Query) -> ApiResult {
    let body: Value = read_json(body).await?;
    let version = version_index(query, "swarm")?;
    let rotates = |key: &str| {
        let value = bool_value(query, key);
        value.map_err(|_| bad_request(format!("invalid value for {key}: {}", query.get(key))))
    };
    let rotates_worker = rotates("rotateWorkerToken")?;
    let rotates_manager = rotates("rotateManagerToken")?;
    let rotate_unlock_key = rotates("rotateManagerUnlockKey")?;
    let manager = require_manager(api.daemon.membership())?;
    let spec = parse_spec(body)?;
    manager.barrier().await?;
    let state = manager.state().borrow().clone();
    let cluster = state.cluster.as_ref();
    label_checks::check(
        api,
        Scope::Swarm,
        &spec.labels,
        cluster.map(|cluster| &cluster.spec.labels),
    )?;
    let root_rotation = match cluster.filter(|c| c.spec.ca.force_rotate != spec.ca.force_rotate) {
        Some(cluster) => Some(new_root(cluster)?),
        None => None,
    };
    let rotated = |value: bool, old: fn(&Cluster) -> &String| {
        token::with_new_secret(old(cluster.filter(|_| value)?), rand::random())
    };
    manager
        .propose(Change::UpdateCluster(UpdateCluster {
            version,
            spec: Some(spec),
            worker_token: rotated(rotates_worker, |cluster| &cluster.worker_token),
            manager_token: rotated(rotates_manager, |cluster| &cluster.manager_token),
            unlock_key: Some(UnlockKey::new(rand::random()).text()),
            rotate_unlock_key,
            root_rotation,
        }))
        .await?;
    empty(StatusCode::OK)
}

/// `GET /skep/swarm/encrypt`: what is encrypted, and the names of the networks that are not.
pub async fn encryption(api: &Api) -> ApiResult {
    let (_, state) = api.fresh_state().await?;
    ok(&Encryption {
        always: encryption::is_always_encrypted(&state),
        allow_public: encryption::allows_public(&state),
        unencrypted: encryption::unencrypted_networks(&state)
            .into_iter()
            .map(String::from)
            .collect(),
    })
}

/// `POST /skep/swarm/encrypt`: changes the swarm's encryption setting. It is stored as a swarm label, which
/// the docker CLI cannot set. Responds like `GET`.
pub async fn encrypt(api: &Api, body: Incoming) -> ApiResult {
    let body: SetEncryption = read_skep_json(body).await?;
    let value = body.always.then(|| "true".to_string());
    let allow_public = body.allow_public.then(|| "true".to_string());
    let labels = vec![
        (encryption::LABEL, value),
        (encryption::ALLOW_PUBLIC_LABEL, allow_public),
    ];
    set_labels(api, labels).await?;
    encryption(api).await
}

/// Sets a label of the swarm, or removes it if `value` is `None`.
pub async fn set_label(api: &Api, label: &str, value: Option<String>) -> Result<(), ApiError> {
    set_labels(api, vec![(label, value)]).await
}

/// Sets or removes several labels of the swarm in one change. For values that depend on the current labels,
/// use [`update_labels`].
pub async fn set_labels(api: &Api, labels: Vec<(&str, Option<String>)>) -> Result<(), ApiError> {
    let (manager, state) = api.fresh_state().await?;
    update_labels(&manager, &state, labels).await
}

/// Sets or removes labels of the swarm, with values that were computed from `state`. Fails if the swarm's
/// `Cluster` record has changed since `state` was read, so that no concurrent update is lost.
pub async fn update_labels(
    manager: &Manager,
    state: &ClusterState,
    labels: Vec<(&str, Option<String>)>,
) -> Result<(), ApiError> {
    let cluster = state
        .cluster
        .as_ref()
        .ok_or_else(|| unavailable("the swarm is not initialized"))?;
    let mut spec = cluster.spec.clone();
    for (label, value) in labels {
        spec.labels.remove(label);
        spec.labels.extend(value.map(|value| (label.to_string(), value)));
    }
    manager
        .propose(Change::UpdateCluster(UpdateCluster {
            version: cluster.meta.version,
            spec: Some(spec),
            ..UpdateCluster::default()
        }))
        .await?;
    Ok(())
}

/// Creates a new root certificate. The old root cross-signs it, so that nodes that trust only the old root
/// accept certificates from the new one.
fn new_root(cluster: &Cluster) -> Result<RootRotation, ApiError> {
    let failed = |error: AuthorityError| rpc_error(Code::Unknown, &error.to_string());
    let old = Authority {
        root_pem: cluster.root_ca_cert.clone(),
        root_key_pem: cluster.root_ca_key.clone(),
    };
    let new = Authority::generate().map_err(failed)?;
    Ok(RootRotation {
        cross_signed: old.cross_sign(&new).map_err(failed)?,
        ca_cert: new.root_pem,
        ca_key: new.root_key_pem,
    })
}

/// Responds with the unlock key, which is empty while autolock is off.
pub fn unlock_key(api: &Api) -> ApiResult {
    let manager = require_manager(api.daemon.membership())?;
    let state = manager.state().borrow().clone();
    let key = state.cluster.as_ref().map_or("", |c| c.unlock_key.as_str());
    ok(&json!({"UnlockKey": key}))
}

/// Unlocks this manager, like `UnlockSwarm` in moby daemon/cluster/swarm.go.
pub async fn unlock(api: &Api, body: Incoming) -> ApiResult {
    let body: UnlockBody = read_json(body).await?;
    api.daemon.wait_idle().await;
    match api.daemon.membership() {
        Membership::Locked { .. } => {}
        Membership::Manager(..) => return Err(api_error(StatusCode::CONFLICT, "swarm is not locked")),
        other => {
            require_manager(other)?;
        }
    }
    let key = UnlockKey::parse(&body.unlock_key).map_err(|error| bad_request(error.to_string()))?;
    api.daemon.unlock(key).await?;
    empty(StatusCode::OK)
}

/// Docker's warning for a swarm with two managers (moby daemon/cluster/swarm.go). Scripts match on its first
/// words.
const TWO_MANAGERS_WARNING: &str =
    "WARNING: Running Swarm in a two-manager configuration. This configuration provides
         no fault tolerance, and poses a high risk to lose control over the cluster.
         Refer to https://docs.docker.com/engine/swarm/admin_guide/ to configure the
         Swarm for fault-tolerance.";

/// How long `docker info` warns that the swarm was recreated from one manager's data, in nanoseconds.
const RESTORE_WARNING_PERIOD: Timestamp = 24 * 3600 * 1_000_000_000;

fn recent_restore_warning(restored: &RestoreInfo, now: Timestamp) -> Option<String> {
    let is_recent = now.saturating_sub(restored.at) < RESTORE_WARNING_PERIOD;
    is_recent.then(|| format!("WARNING: {}", restore_warning(restored)))
}

/// Builds the `Swarm` section of `/info` (moby api/types/swarm/swarm.go Info).
pub fn info(api: &Api) -> Value {
    let mut info = membership_info(api);
    let node_warnings = api.daemon.warnings();
    if !node_warnings.is_empty() {
        let existing = info["Warnings"].as_array().cloned().unwrap_or_default();
        let node_warnings = node_warnings
            .into_iter()
            .map(|text| json!(format!("WARNING: {text}")));
        info["Warnings"] = existing.into_iter().chain(node_warnings).collect();
    }
    info
}

fn membership_info(api: &Api) -> Value {
    match api.daemon.membership() {
        Membership::Inactive => base_info("inactive", "", None),
        Membership::Broken { error } => base_info("error", &error, None),
        Membership::Pending { error } => base_info("pending", &error, None),
        Membership::Locked { .. } => base_info("locked", LOCKED_MESSAGE, None),
        Membership::Worker(member) => base_info("active", "", Some(&member)),
        Membership::Manager(member, manager) => {
            let mut info = base_info("active", "", Some(&member));
            let state = manager.state().borrow().clone();
            let managers = state.nodes.values().filter(|node| is_manager(node)).count();
            if let Some(reason) = manager.halted().borrow().clone() {
                info["Error"] = json!(ControlError::Halted(reason).to_string());
            } else if manager.leader().borrow().is_none() {
                let notice = manager.notice();
                let peer = manager.peer_with_leader();
                let error = peer.map_or(ControlError::NoLeader, ControlError::CutOff);
                let reason = notice.unwrap_or_else(|| error.to_string());
                info["Error"] = json!(rpc_error(Code::Unknown, &reason).message);
            }
            info["ControlAvailable"] = Value::Bool(true);
            info["Nodes"] = json!(state.nodes.len());
            info["Managers"] = json!(managers);
            if let Some(cluster) = &state.cluster {
                info["Cluster"] = json!(ClusterInfo::from(cluster.as_ref()));
            }
            let two_managers = (managers == 2).then(|| TWO_MANAGERS_WARNING.to_string());
            let restored = state.cluster.as_ref().and_then(|cluster| cluster.restored);
            let restored = restored.and_then(|restored| recent_restore_warning(&restored, now()));
            let split =
                connectivity::is_split(&state).then(|| format!("WARNING: {}", connectivity::SPLIT_WARNING));
            let warnings: Vec<String> = two_managers.into_iter().chain(restored).chain(split).collect();
            if !warnings.is_empty() {
                info["Warnings"] = json!(warnings);
            }
            info
        }
    }
}

fn base_info(local_state: &str, error: &str, member: Option<&Member>) -> Value {
    let managers = member.filter(|member| !member.managers.is_empty()).map(|member| {
        let peers = member
            .managers
            .iter()
            .map(|(id, address)| json!({"NodeID": id, "Addr": address}));
        peers.collect::<Vec<_>>()
    });
    json!({
        "NodeID": member.map_or("", |m| m.node_id.as_str()),
        "NodeAddr": member.map_or("", |m| m.address.as_str()),
        "LocalNodeState": local_state,
        "ControlAvailable": false,
        "Error": error,
        "RemoteManagers": managers,
    })
}
