//! Handles the `skep volume` commands about backups, on a manager (`POST /skep/backups`). No response
//! contains a secret.

use std::collections::BTreeSet;

use anyhow::{Context, anyhow, bail, ensure};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use skep_manager::{ControlError, Manager};
use skep_model::id::object_id;
use skep_model::*;
use skep_orchestrator::cron_schedule::Schedule;
use skep_orchestrator::placement_labels::AFFINITY_LABEL;
use skep_orchestrator::root_ca::digest;
use skep_orchestrator::state::{ClusterState, node_name};
use skep_orchestrator::volume::backups::DEFAULT_SCHEDULE;
use skep_orchestrator::volume::backups::assignments::may_start;
use skep_orchestrator::volume::backups::policy::Policy;
use skep_orchestrator::volume::moves::VolumeUsers;
use skep_orchestrator::volume::replication::failover::recovery_advice;
use skep_orchestrator::volume_data::{backup_labels, local_volumes};
use skep_storage::backups::Backup;

use crate::backups::client::{Work, run_worker};
use crate::backups::other_swarms;
use crate::identity::requests as choices;
use crate::identity::requests::ChooseRequest;
use crate::replication;

/// A repository, as specified by the user.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct RepositoryConfig {
    pub location: String,
    pub endpoint: String,
    pub region: String,
    pub key_id: String,
    pub secret_key: String,
    pub session_token: String,
    pub roots: String,
}

/// A `skep volume` request.
#[derive(Serialize, Deserialize)]
pub enum Request {
    /// Returns the [`RepositoryInfo`], if the swarm has a repository.
    Repository,
    /// Checks what a location holds, and returns a [`ProbeResult`].
    Probe(RepositoryConfig),
    /// Sets the repository, and returns whether its access key may delete files. If no password is given, the
    /// swarm's master key must be able to open the repository.
    SetRepository {
        config: RepositoryConfig,
        password: Option<String>,
        is_password_new: bool,
        schedule: Option<String>,
        /// The value of `--recover`. It is required if a new repository has volumes of other swarms.
        recover: Option<String>,
    },
    /// Takes over the volumes of the swarm with this id. Returns one line of text per volume.
    Recover(String),
    SetSchedule(String),
    RemoveRepository,
    ConfirmPassword(String),
    AddPassword(String),
    /// Returns all backups in the repository.
    Backups,
    /// Returns the volume's [`VolumeLocation`].
    Locate {
        volume: String,
        node: Option<String>,
    },
    /// Starts a job, and returns its id. `kind` is the number of a [`VolumeJobKind`].
    Start {
        kind: i32,
        node_id: Option<NodeId>,
        volumes: Vec<String>,
        backup: String,
        backup_at: Timestamp,
        recovery_point: Option<RecoveryPoint>,
    },
    /// Returns a [`JobRow`] for each job, oldest first.
    Jobs,
    Cancel(VolumeJobId),
    /// Returns a [`choices::VolumeDescription`] of the volume with this name or id.
    DescribeVolume(String),
    ChooseVolume(ChooseRequest),
    /// See `replication/requests.rs`.
    Replication(replication::requests::Request),
}

#[derive(Serialize, Deserialize)]
pub struct RepositoryInfo {
    pub location: String,
    pub endpoint: String,
    pub schedule: String,
    pub is_password_confirmed: bool,
}

/// Whether a location holds a repository, and whether it is this swarm's.
#[derive(PartialEq, Eq, Serialize, Deserialize)]
pub enum ProbeResult {
    Nothing,
    OwnRepository,
    OtherRepository,
}

/// A volume's node, consistency group and services.
#[derive(Serialize, Deserialize)]
pub struct VolumeLocation {
    pub swarm: ClusterId,
    pub node_id: NodeId,
    pub node: String,
    /// The volume's id; empty if it has no record.
    pub id: VolumeId,
    /// The volumes that are saved at one point in time.
    pub volumes: Vec<String>,
    /// The services that run with these volumes.
    pub services: BTreeSet<String>,
}

#[derive(Serialize, Deserialize)]
pub struct JobRow {
    pub id: VolumeJobId,
    pub kind: String,
    pub node: String,
    pub volumes: Vec<String>,
    /// The creation time in Unix seconds.
    pub created_at: i64,
    /// `waiting`, or the name of a [`VolumeJobPhase`].
    pub phase: String,
    pub is_open: bool,
    #[serde(flatten)]
    pub status: VolumeJobStatus,
}

/// Handles one request, and returns its response.
///
/// # Errors
/// Fails if the request is invalid or cannot be carried out. The error's text is meant for users.
pub async fn handle_request(
    manager: &Manager,
    local_node_id: &NodeId,
    request: Value,
) -> anyhow::Result<Value> {
    // Discard the parser's error, because it could quote a secret.
    let request =
        serde_json::from_value(request).map_err(|_| anyhow!("the agent does not understand the request"))?;
    let state = manager.state().borrow().clone();
    let repository = || {
        state
            .backup_repository
            .as_deref()
            .context("the swarm has no backup repository: set one with 'skep volume repository'")
    };
    let change = match request {
        Request::Repository => return Ok(json!(state.backup_repository.as_deref().map(repository_info))),
        Request::Probe(config) => return Ok(json!(probe(&state, config).await?)),
        Request::Backups => return work(&repository()?.config, Work::List).await,
        Request::Locate { volume, node } => return Ok(json!(locate(&state, &volume, node.as_deref())?)),
        Request::Jobs => return Ok(json!(jobs(&state))),
        Request::SetRepository {
            config,
            password,
            is_password_new,
            schedule,
            recover,
        } => {
            let (repository, may_remove) =
                connect(&state, config, password, is_password_new, schedule).await?;
            let is_known = state
                .backup_repository
                .as_ref()
                .is_some_and(|old| old.config.master_key == repository.config.master_key);
            if !is_known || recover.is_some() {
                let backups: Vec<Backup> = work(&repository.config, Work::List).await?;
                other_swarms::volumes(&state, &backups, recover.as_deref(), now())?;
            }
            propose(manager, set_repository(Some(repository))).await?;
            return Ok(json!(may_remove));
        }
        Request::Recover(swarm) => return Ok(json!(recover(manager, &repository()?.config, &swarm).await?)),
        Request::DescribeVolume(volume) => return Ok(json!(choices::describe(&state, &volume, now())?)),
        Request::ChooseVolume(request) => choices::choose(&state, request)?,
        Request::SetSchedule(text) => set_repository(Some(BackupRepository {
            schedule: validate_schedule(text)?,
            ..repository()?.clone()
        })),
        Request::RemoveRepository => set_repository(None),
        Request::ConfirmPassword(password) => {
            // An earlier password is accepted too, but it can only be verified by opening the repository.
            if digest(&password) != repository()?.unconfirmed_password {
                let repository_config = &repository()?.config;
                ensure!(
                    work::<bool>(repository_config, Work::Exists).await?,
                    "this node finds no repository in {}",
                    repository_config.location
                );
                work::<Value>(
                    repository_config,
                    Work::Connect {
                        password: Some(password),
                    },
                )
                .await?;
            }
            Change::SetBackupPassword(SetBackupPassword::default())
        }
        Request::AddPassword(password) => {
            let unconfirmed = digest(&password);
            work::<()>(&repository()?.config, Work::AddPassword { password }).await?;
            Change::SetBackupPassword(SetBackupPassword { unconfirmed })
        }
        Request::Start {
            kind,
            node_id,
            volumes,
            backup,
            backup_at,
            recovery_point,
        } => {
            let id = VolumeJobId::from(object_id(rand::random()));
            let node_id = node_id.unwrap_or_else(|| local_node_id.clone());
            let job = VolumeJob {
                id: id.clone(),
                kind,
                node_id,
                volumes,
                backup,
                backup_at,
                recovery_point,
                ..VolumeJob::default()
            };
            check_job(&state, &job)?;
            propose(manager, Change::StartVolumeJob(job)).await?;
            return Ok(json!(id));
        }
        Request::Replication(request) => {
            let (response, change) = replication::requests::handle_request(&state, request)?;
            if let Some(change) = change {
                propose(manager, change).await?;
            }
            return Ok(response);
        }
        Request::Cancel(id) => Change::CancelVolumeJob(CancelVolumeJob {
            id,
            reason: "the job was cancelled".to_string(),
        }),
    };
    propose(manager, change).await.map(|()| Value::Null)
}

fn now() -> Timestamp {
    jiff::Timestamp::now()
        .as_nanosecond()
        .try_into()
        .unwrap_or(Timestamp::MAX)
}

async fn recover(
    manager: &Manager,
    repository: &RepositoryAssignment,
    swarm: &str,
) -> anyhow::Result<Vec<String>> {
    let backups: Vec<Backup> = work(repository, Work::List).await?;
    let state = manager.state().borrow().clone();
    let volumes = other_swarms::volumes(&state, &backups, Some(swarm), now())?;
    let import = ImportVolumes {
        volumes: volumes.clone(),
    };
    propose(manager, Change::ImportVolumes(import)).await?;
    let state = manager.state().borrow().clone();
    Ok(other_swarms::summary(&state, &volumes, now()))
}

async fn propose(manager: &Manager, change: Change) -> anyhow::Result<()> {
    match manager.propose(change).await {
        Err(ControlError::Refused(refused)) => bail!(refused.message),
        other => Ok(other.map(drop)?),
    }
}

async fn work<T: DeserializeOwned>(repository: &RepositoryAssignment, work: Work) -> anyhow::Result<T> {
    run_worker(repository, work, |_| ())
        .await
        .map_err(|error| anyhow!(error.text))
}

fn set_repository(repository: Option<BackupRepository>) -> Change {
    Change::SetBackupRepository(Box::new(SetBackupRepository { repository }))
}

fn repository_info(repository: &BackupRepository) -> RepositoryInfo {
    RepositoryInfo {
        location: repository.config.location.clone(),
        endpoint: repository.config.endpoint.clone(),
        schedule: repository.schedule.clone(),
        is_password_confirmed: repository.unconfirmed_password.is_empty(),
    }
}

fn validate_schedule(schedule: String) -> anyhow::Result<String> {
    if schedule != backup_labels::OFF {
        Schedule::parse(&schedule, "").map_err(|error| anyhow!("the schedule {schedule:?}: {error}"))?;
    }
    Ok(schedule)
}

/// Combines the repository config with the swarm's current master key.
fn repository_at(state: &ClusterState, config: RepositoryConfig) -> RepositoryAssignment {
    let master_key = state
        .backup_repository
        .as_ref()
        .map(|old| old.config.master_key.clone())
        .unwrap_or_default();
    RepositoryAssignment {
        location: config.location,
        endpoint: config.endpoint,
        region: config.region,
        key_id: config.key_id,
        secret_key: config.secret_key,
        session_token: config.session_token,
        roots: config.roots,
        master_key,
    }
}

async fn probe(state: &ClusterState, config: RepositoryConfig) -> anyhow::Result<ProbeResult> {
    let repository = repository_at(state, config);
    if !work::<bool>(&repository, Work::Exists).await? {
        return Ok(ProbeResult::Nothing);
    }
    let is_own = state.backup_repository.is_some()
        && work::<Value>(&repository, Work::Connect { password: None })
            .await
            .is_ok();
    Ok(if is_own {
        ProbeResult::OwnRepository
    } else {
        ProbeResult::OtherRepository
    })
}

async fn connect(
    state: &ClusterState,
    config: RepositoryConfig,
    password: Option<String>,
    is_password_new: bool,
    schedule: Option<String>,
) -> anyhow::Result<(BackupRepository, bool)> {
    let old = state.backup_repository.as_deref().cloned().unwrap_or_default();
    let schedule = schedule.or(Some(old.schedule).filter(|text| !text.is_empty()));
    let schedule = validate_schedule(schedule.unwrap_or_else(|| DEFAULT_SCHEDULE.to_string()))?;
    let unconfirmed_password = match &password {
        Some(password) if is_password_new => digest(password),
        Some(_) => Vec::new(),
        None => old.unconfirmed_password,
    };
    let mut repository = repository_at(state, config);
    let (master_key, may_remove): (String, bool) = work(&repository, Work::Connect { password }).await?;
    repository.master_key = master_key;
    Ok((
        BackupRepository {
            config: repository,
            schedule,
            unconfirmed_password,
            ..BackupRepository::default()
        },
        may_remove,
    ))
}

fn locate(state: &ClusterState, volume: &str, requested: Option<&str>) -> anyhow::Result<VolumeLocation> {
    let mut nodes: Vec<&Node> = state.nodes.values().map(|node| &**node).collect();
    match requested {
        Some(requested) => nodes.retain(|node| node.id == requested || node_name(node) == requested),
        None => nodes.retain(|node| VolumeUsers::on_node(state, &node.id).volumes().contains(volume)),
    }
    if nodes.is_empty() && requested.is_none() {
        nodes.extend(local_volumes::only_node(state, volume));
    }
    let node = match (nodes.as_slice(), requested) {
        ([node], _) => *node,
        ([], Some(requested)) => bail!("node {requested} not found"),
        (_, Some(requested)) => bail!("several nodes have the name {requested}: give the node's id"),
        ([], None) => bail!(
            "no task uses a volume named {volume}: check the name with 'skep volume ls', or name its node with --node"
        ),
        (several, None) => {
            let names = several
                .iter()
                .map(|node| node_name(node))
                .collect::<Vec<_>>()
                .join(", ");
            bail!(
                "{volume} is on several nodes, each with data of its own: choose one of {names} with --node"
            )
        }
    };
    ensure!(
        node.state() != NodeState::Down,
        "{} is down, and has {volume}: {}",
        node_name(node),
        recovery_advice(state, &node.id)
    );
    let policy = Policy::for_node(state, &node.id);
    let group = policy.group_of(volume);
    let volumes: Vec<String> = group.map_or_else(
        || vec![volume.to_string()],
        |group| group.volumes.iter().cloned().collect(),
    );
    let services = local_volumes::live_users(state, &node.id, &volumes)
        .map(|task| task.service.name.clone())
        .collect();
    let record = local_volumes::record(state, &node.id, volume);
    Ok(VolumeLocation {
        swarm: state
            .cluster
            .as_ref()
            .map(|cluster| cluster.id.clone())
            .unwrap_or_default(),
        node_id: node.id.clone(),
        node: node_name(node).to_string(),
        id: record.map(|record| record.id.clone()).unwrap_or_default(),
        volumes,
        services,
    })
}

fn check_job(state: &ClusterState, job: &VolumeJob) -> anyhow::Result<()> {
    ensure!(
        state.may_run(&job.node_id),
        "{} is down",
        state.name_of_node(&job.node_id)
    );
    // Refuse to prune while other jobs run. The prune would wait for those jobs, and all later backups would
    // wait for the prune.
    ensure!(
        job.kind() != VolumeJobKind::Prune || !state.volume_jobs.values().any(|other| other.is_active()),
        "other jobs are under way: try again when they have ended"
    );
    for task in local_volumes::live_users(state, &job.node_id, &job.volumes) {
        let Some(service) = state.services.get(&task.service_id) else {
            continue;
        };
        let name = &service.spec.name;
        let label = backup_labels::BACKUP;
        ensure!(
            !backup_labels::is_excluded_cluster(&service.spec) || job.recovery_point.is_some(),
            "service {name} is a cluster that replicates its own data, and an old copy could break it. The label {label}=on allows backups"
        );
        let stays = task.preassigned
            || local_volumes::is_tied(state, service, task)
            || local_volumes::written_by(state, task).is_empty();
        ensure!(
            stays || job.kind() != VolumeJobKind::Restore,
            "service {name} does not stay with its data, and could start on another node: give it the label {AFFINITY_LABEL}=true"
        );
    }
    Ok(())
}

fn jobs(state: &ClusterState) -> Vec<JobRow> {
    let mut jobs: Vec<&VolumeJob> = state.volume_jobs.values().map(|job| &**job).collect();
    jobs.sort_by_key(|job| job.number);
    let row = |job: &VolumeJob| JobRow {
        id: job.id.clone(),
        kind: job.kind().as_str().to_string(),
        node: state.name_of_node(&job.node_id).to_string(),
        volumes: job.volumes.clone(),
        created_at: job.created_at / 1_000_000_000,
        phase: if job.is_active() && !may_start(state, job) {
            "waiting"
        } else {
            job.phase().as_str()
        }
        .to_string(),
        is_open: job.is_active(),
        status: job.status.clone(),
    };
    jobs.into_iter().map(row).collect()
}
