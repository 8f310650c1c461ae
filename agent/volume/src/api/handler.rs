//! Handles the requests of `POST /skep/volume-backups` on a manager.

use anyhow::{Context, anyhow, bail, ensure};
use serde::de::{DeserializeOwned, IgnoredAny};
use skep_host::io::system::now;
use skep_manager::{ControlError, Manager};
use skep_model::*;
use skep_orchestrator::cron_schedule::Schedule;
use skep_orchestrator::state::{ClusterState, node_name};
use skep_orchestrator::trusted_roots::digest;
use skep_orchestrator::volume::backups::DEFAULT_SCHEDULE;
use skep_orchestrator::volume::backups::assignments::may_start;
use skep_orchestrator::volume::backups::policy::Policy;
use skep_orchestrator::volume::moves::VolumeUsers;
use skep_orchestrator::volume::replication::failover::recovery_advice;
use skep_orchestrator::volume_data::{backup_labels, local_volumes};
use skep_storage::backups::{Backup, Work};

use super::requests::{
    Body, GetRepository, JobPhase, JobRow, ListBackups, ListJobs, ListReplications, ProbeResult,
    RemoveRepository, ReplicationBody, RepositoryConfig, RepositoryInfo, Request, SetRepository, StartJob,
    VolumeLocation,
};
use crate::backups::other_swarms;
use crate::backups::worker_client::run_worker;
use crate::identity::choose_command as choices;
use crate::replication::user_commands as replication;

/// Handles one [`Body`] in JSON, and returns its response in JSON.
///
/// # Errors
/// Fails if the request is invalid or cannot be carried out. The error's text is meant for users.
pub async fn handle_request(
    manager: &Manager,
    local_node_id: &NodeId,
    body: &[u8],
) -> anyhow::Result<Vec<u8>> {
    // Discard the parser's error, because it could quote a secret.
    let body: Body =
        serde_json::from_slice(body).map_err(|_| anyhow!("the agent does not understand the request"))?;
    let state = manager.state().borrow().clone();
    match body {
        Body::Repository => respond(
            &GetRepository,
            state.backup_repository.as_deref().map(repository_info),
        ),
        Body::Probe(request) => respond(&request, probe(&state, &request.0).await?),
        Body::SetRepository(request) => respond(&request, set_repository(manager, &state, &request).await?),
        Body::Recover(request) => respond(
            &request,
            recover(manager, &current_repository(&state)?.config, &request.0).await?,
        ),
        Body::SetSchedule(request) => {
            let repository = BackupRepository {
                schedule: validate_schedule(request.0.clone())?,
                ..current_repository(&state)?.clone()
            };
            commit(manager, &request, repository_change(&state, repository)).await
        }
        Body::RemoveRepository => {
            let change = Change::SetBackupRepository(Box::default());
            commit(manager, &RemoveRepository, change).await
        }
        Body::ConfirmPassword(request) => {
            check_password(current_repository(&state)?, &request.0).await?;
            commit(
                manager,
                &request,
                Change::SetBackupPassword(SetBackupPassword::default()),
            )
            .await
        }
        Body::AddPassword(request) => {
            let password = request.0.clone();
            let unconfirmed = digest(&password);
            work::<()>(
                &current_repository(&state)?.config,
                Work::AddPassword { password },
            )
            .await?;
            commit(
                manager,
                &request,
                Change::SetBackupPassword(SetBackupPassword { unconfirmed }),
            )
            .await
        }
        Body::Backups => {
            let backups: Vec<Backup> = work(&current_repository(&state)?.config, Work::List).await?;
            respond(&ListBackups, backups)
        }
        Body::Locate(request) => respond(
            &request,
            locate(&state, &request.volume, request.node.as_deref())?,
        ),
        Body::Start(request) => {
            let job = new_job(&state, local_node_id, &request)?;
            commit(manager, &request, Change::StartVolumeJob(job)).await
        }
        Body::Jobs => respond(&ListJobs, jobs(&state)),
        Body::Cancel(request) => {
            let cancel = CancelVolumeJob {
                id: request.0.clone(),
                reason: "the job was cancelled".to_string(),
            };
            commit(manager, &request, Change::CancelVolumeJob(cancel)).await
        }
        Body::DescribeVolume(request) => respond(&request, choices::describe(&state, &request.0, now())?),
        Body::ChooseVolume(request) => {
            let change = choices::choose(&state, &request)?;
            commit(manager, &request, change).await
        }
        Body::Replication(body) => handle_replication(manager, &state, body).await,
    }
}

async fn handle_replication(
    manager: &Manager,
    state: &ClusterState,
    body: ReplicationBody,
) -> anyhow::Result<Vec<u8>> {
    match body {
        ReplicationBody::List => respond(&ListReplications, replication::list(state)),
        ReplicationBody::SetInterval(request) => {
            let change = Change::SetReplicationInterval(SetReplicationInterval { interval: request.0 });
            commit(manager, &request, change).await
        }
        ReplicationBody::SetNodes(request) => {
            let change = replication::set_nodes(state, request.0.clone())?;
            commit(manager, &request, change).await
        }
        ReplicationBody::ProposeFailover(request) => {
            let proposals =
                replication::propose_failover(state, request.volume.clone(), request.from.as_deref())?;
            respond(&request, proposals)
        }
        ReplicationBody::StartFailover(request) => {
            let mut moves = Vec::new();
            for proposal in &request.0 {
                moves.push(replication::confirm_failover(state, proposal)?);
            }
            let ids: Vec<MoveId> = moves.iter().map(|volume_move| volume_move.id.clone()).collect();
            propose(manager, Change::StartMoves(StartMoves { moves })).await?;
            respond(&request, ids)
        }
        ReplicationBody::Nearest(request) => {
            let found = replication::nearest_recovery_point(
                state,
                &request.node_id,
                request.volume.clone(),
                request.at,
            );
            respond(&request, found)
        }
    }
}

/// Encodes a response. The request only determines which type the response must have.
fn respond<R: Request>(_request: &R, response: R::Response) -> anyhow::Result<Vec<u8>> {
    Ok(serde_json::to_vec(&response)?)
}

/// Commits the change for a request whose response is empty.
async fn commit<R: Request<Response = ()>>(
    manager: &Manager,
    request: &R,
    change: Change,
) -> anyhow::Result<Vec<u8>> {
    propose(manager, change).await?;
    respond(request, ())
}

fn current_repository(state: &ClusterState) -> anyhow::Result<&BackupRepository> {
    state
        .backup_repository
        .as_deref()
        .context("the swarm has no backup repository: set one with 'skep volume backup on LOCATION'")
}

async fn set_repository(
    manager: &Manager,
    state: &ClusterState,
    request: &SetRepository,
) -> anyhow::Result<bool> {
    let (repository, may_remove) = connect(state, request).await?;
    let is_known = state
        .backup_repository
        .as_ref()
        .is_some_and(|old| old.config.master_key == repository.config.master_key);
    if !is_known || request.recover.is_some() {
        let backups: Vec<Backup> = work(&repository.config, Work::List).await?;
        other_swarms::volumes(state, &backups, request.recover.as_deref(), now())?;
    }
    propose(manager, repository_change(state, repository)).await?;
    Ok(may_remove)
}

async fn check_password(repository: &BackupRepository, password: &str) -> anyhow::Result<()> {
    if digest(password) == repository.unconfirmed_password {
        return Ok(());
    }
    // The password is not the one that awaits confirmation. It may be an earlier password of the repository,
    // which is accepted too. Only opening the repository can verify that.
    let config = &repository.config;
    ensure!(
        work::<bool>(config, Work::Exists).await?,
        "this node finds no repository in {}",
        config.location
    );
    let password = Some(password.to_string());
    work::<IgnoredAny>(config, Work::Connect { password }).await?;
    Ok(())
}

fn new_job(state: &ClusterState, local_node_id: &NodeId, request: &StartJob) -> anyhow::Result<VolumeJob> {
    // The id becomes the name of a directory on the job's node.
    ensure!(
        !request.id.is_empty() && request.id.bytes().all(|byte| byte.is_ascii_alphanumeric()),
        "the job's id is invalid"
    );
    let job = VolumeJob {
        id: request.id.clone(),
        kind: request.kind,
        node_id: request.node_id.as_ref().unwrap_or(local_node_id).clone(),
        volumes: request.volumes.clone(),
        backup: request.backup.clone(),
        backup_at: request.backup_at,
        recovery_point: request.recovery_point.clone(),
        ..VolumeJob::default()
    };
    check_job(state, &job)?;
    Ok(job)
}

async fn recover(
    manager: &Manager,
    repository: &RepositoryAssignment,
    swarm: &ClusterId,
) -> anyhow::Result<Vec<String>> {
    let backups: Vec<Backup> = work(repository, Work::List).await?;
    let state = manager.state().borrow().clone();
    let volumes = other_swarms::volumes(&state, &backups, Some(swarm.as_str()), now())?;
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

/// Builds the change that sets the repository. If `state` has a repository, the change names it as the
/// expected previous value, so that a concurrent change to it is not overwritten.
fn repository_change(state: &ClusterState, repository: BackupRepository) -> Change {
    Change::SetBackupRepository(Box::new(SetBackupRepository {
        repository: Some(repository),
        expected: state.backup_repository.as_deref().cloned(),
    }))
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
    if schedule != "off" {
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
    config.with_key(master_key)
}

async fn probe(state: &ClusterState, config: &RepositoryConfig) -> anyhow::Result<ProbeResult> {
    let repository = repository_at(state, config.clone());
    if !work::<bool>(&repository, Work::Exists).await? {
        return Ok(ProbeResult::Nothing);
    }
    let is_own = state.backup_repository.is_some() && work::<bool>(&repository, Work::CheckKey).await?;
    Ok(if is_own {
        ProbeResult::OwnRepository
    } else {
        ProbeResult::OtherRepository
    })
}

/// Opens or creates the requested repository. Also returns whether its access key may delete files.
async fn connect(state: &ClusterState, request: &SetRepository) -> anyhow::Result<(BackupRepository, bool)> {
    let old = state.backup_repository.as_deref().cloned().unwrap_or_default();
    let schedule = request
        .schedule
        .clone()
        .or(Some(old.schedule).filter(|text| !text.is_empty()));
    let schedule = validate_schedule(schedule.unwrap_or_else(|| DEFAULT_SCHEDULE.to_string()))?;
    let password = request.password.clone();
    let unconfirmed_password = match &password {
        Some(password) if request.is_password_new => digest(password),
        Some(_) => Vec::new(),
        None => old.unconfirmed_password,
    };
    let mut repository = repository_at(state, request.config.clone());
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
            !backup_labels::is_excluded_cluster(state, service) || job.recovery_point.is_some(),
            "service {name} is a cluster that replicates its own data, and an old copy could break it. The label {label}=true allows backups"
        );
    }
    Ok(())
}

fn jobs(state: &ClusterState) -> Vec<JobRow> {
    let mut jobs: Vec<&VolumeJob> = state.volume_jobs.values().map(|job| &**job).collect();
    jobs.sort_by_key(|job| job.number);
    let row = |job: &VolumeJob| JobRow {
        id: job.id.clone(),
        kind: job.kind(),
        node: state.name_of_node(&job.node_id).to_string(),
        volumes: job.volumes.clone(),
        created_at: job.created_at / 1_000_000_000,
        phase: match job.phase() {
            _ if job.is_active() && !may_start(state, job) => JobPhase::Waiting,
            VolumeJobPhase::Working => JobPhase::Working,
            VolumeJobPhase::Swapping => JobPhase::Swapping,
            VolumeJobPhase::Done => JobPhase::Done,
            VolumeJobPhase::Failed => JobPhase::Failed,
        },
        is_open: job.is_active(),
        status: job.status.clone(),
    };
    jobs.into_iter().map(row).collect()
}
