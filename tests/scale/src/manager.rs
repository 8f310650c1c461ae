//! A manager's process: Raft with its log on disk, the leader's loops, the managers' port and the Docker API,
//! all as in the agent. The process also makes the certificates of the light nodes, and counts what its state
//! holds.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result, bail};
use futures_util::{StreamExt, TryStreamExt, stream};
use serde::{Deserialize, Serialize};
use skep_api::{Member, serve};
use skep_manager::*;
use skep_model::feature_level;
use skep_model::id::object_id;
use skep_model::*;
use skep_orchestrator::state::{ClusterState, has_ended, should_run};
use skep_orchestrator::{authorization, trusted_roots};
use tokio::net::UnixListener;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use crate::child::Parent;
use crate::daemon::ManagerOnlyDaemon;
use crate::nodes::{NodeCredentials, node_status};
use crate::probes::Members;

pub const ROLE: &str = "manager";
pub const SOCKET: &str = "api.sock";

/// The first request, whose response is an [`Invitation`]. Without an invitation, the manager creates a new
/// swarm.
#[derive(Serialize, Deserialize)]
pub struct Start {
    pub dir: PathBuf,
    pub host: Ipv4Addr,
    pub invitation: Option<Invitation>,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Invitation {
    pub address: String,
    pub token: String,
}

#[derive(Serialize, Deserialize)]
pub enum ControlRequest {
    /// Adds this many workers to the swarm. The response is a list of [`NodeCredentials`].
    Enroll(u32),
    /// The response is a [`StateCounts`].
    Count,
    /// The response is a [`Members`].
    Members,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct StateCounts {
    pub leads: bool,
    /// Workers only, because the run kills a manager.
    pub nodes_down: usize,
    /// All tasks, with those that have ended.
    pub tasks: usize,
    /// Wanted tasks that run with the newest spec of their service.
    pub current: usize,
    /// The other tasks that have not ended.
    pub in_transit: usize,
}

pub async fn run() -> Result<()> {
    let mut parent = Parent::listen();
    let start: Start = parent.next_request().await?.context("the parent has ended")?;
    let running = begin(&start).await?;
    let cluster = state(&running).cluster.clone();
    let cluster = cluster.context("the manager has no state")?;
    serve_api(&start.dir, start.host, &running)?;
    tokio::spawn(stay_ready(start.host, &running));
    parent.respond(&Invitation {
        address: running.advertise.clone(),
        token: cluster.manager_token.clone(),
    })?;
    while let Some(question) = parent.next_request().await? {
        match question {
            ControlRequest::Count => parent.respond(&count(&running))?,
            ControlRequest::Members => parent.respond(&members(&running)?)?,
            ControlRequest::Enroll(count) => {
                let enrolled = stream::iter(0..count).map(|number| enroll(&running, &cluster, number));
                parent.respond(
                    &enrolled
                        .buffered(128)
                        .try_collect::<Vec<NodeCredentials>>()
                        .await?,
                )?;
            }
        }
    }
    Ok(())
}

fn state(running: &RunningManager) -> Arc<ClusterState> {
    running.manager.state().borrow().clone()
}

async fn begin(start: &Start) -> Result<RunningManager> {
    let listen: SocketAddr = std::net::TcpListener::bind((start.host, 0))?.local_addr()?;
    let state_dir = start.dir.join("state");
    let advertise = listen.to_string();
    std::fs::create_dir_all(&state_dir)?;
    let Some(Invitation { address, token }) = &start.invitation else {
        let params = InitParams {
            spec: ClusterSpec::default(),
            default_address_pools: Vec::new(),
            subnet_size: 0,
            data_path_port: 0,
            address: start.host.to_string(),
            data_path_address: String::new(),
            description: NodeDescription::default(),
            availability: Availability::Drain,
            newest_level: feature_level::LATEST,
            clock: Clock::default(),
        };
        return Ok(init(&state_dir, listen, &advertise, params).await?.0);
    };
    let params = JoinParams {
        address: start.host.to_string(),
        data_path_address: String::new(),
        description: NodeDescription::default(),
        availability: Availability::Drain,
        newest_level: feature_level::LATEST,
        clock: Clock::default(),
    };
    let remotes = std::slice::from_ref(address);
    match join(&state_dir, listen, &advertise, remotes, token, params)
        .await?
        .running
    {
        Some(running) => Ok(running),
        None => bail!("the node has joined as a worker"),
    }
}

fn serve_api(dir: &Path, host: Ipv4Addr, running: &RunningManager) -> Result<()> {
    let daemon = ManagerOnlyDaemon {
        member: Member {
            node_id: running.identity.node_id.clone(),
            cluster_id: running.identity.cluster_id.clone(),
            address: host.to_string(),
            managers: Vec::new(),
        },
        manager: Arc::new(running.manager.clone()),
    };
    tokio::spawn(serve(
        UnixListener::bind(dir.join(SOCKET))?,
        UnixListener::bind(dir.join("relay.sock"))?,
        Arc::new(daemon),
        dir.join(crate::api::ENGINE),
        mpsc::channel(1).1,
        CancellationToken::new(),
    ));
    Ok(())
}

/// A manager is a node too, and needs a session to count as ready.
fn stay_ready(host: Ipv4Addr, running: &RunningManager) -> impl Future<Output = ()> + use<> {
    let managers = Managers::from(vec![running.advertise.clone()]);
    let credentials = Credentials {
        identity: watch::channel(running.identity.clone()).1,
        local_manager: None,
        managers: watch::channel(managers).1,
        clock: Clock::default(),
    };
    let hello = NodeStatus {
        address: host.to_string(),
        newest_level: feature_level::LATEST,
        ..NodeStatus::default()
    };
    crate::nodes::work(
        start_session(SessionConfig {
            credentials,
            status: hello,
        }),
        Arc::default(),
    )
}

/// Does what a join does, without the limit on joins from one address.
async fn enroll(running: &RunningManager, cluster: &Cluster, number: u32) -> Result<NodeCredentials> {
    let (key_pem, request) = generate_csr()?;
    let request = SigningRequest::from_pem(&request)?;
    let id = object_id(rand::random());
    let hello = node_status(number);
    let node = Node {
        id: id.clone().into(),
        address: hello.address,
        data_path_address: hello.data_path_address,
        description: hello.description,
        state: NodeState::Unknown.into(),
        max_level: hello.newest_level,
        key: request.key_digest(),
        trust_digest: trusted_roots::digest(&cluster.root_ca_cert),
        issuer_digest: trusted_roots::digest(&cluster.root_ca_cert),
        ..Node::default()
    };
    running
        .manager
        .propose(Change::CreateNode(CreateNode { node }))
        .await?;
    let subject = Subject {
        node_id: id.into(),
        cluster_id: cluster.id.clone(),
        raft_id: 0,
        since: authorization::log_position(&state(running)),
    };
    let authority = Authority {
        root_pem: cluster.root_ca_cert.clone(),
        root_key_pem: cluster.root_ca_key.clone(),
    };
    Ok(NodeCredentials {
        number,
        cert_pem: authority.sign(
            &request,
            &subject,
            running.clock().now_s(),
            DEFAULT_NODE_CERT_LIFETIME,
        )?,
        key_pem,
        root_pem: authority.root_pem,
    })
}

fn members(running: &RunningManager) -> Result<Members> {
    let state = state(running);
    let cluster = state.cluster.as_ref().context("the manager has no state")?;
    let mut members = Members {
        key: cluster.probe_key.as_slice().try_into()?,
        addresses: Default::default(),
    };
    for node in state.nodes.values() {
        members.addresses.insert(node.index, node.address.parse()?);
    }
    Ok(members)
}

fn count(running: &RunningManager) -> StateCounts {
    let state = state(running);
    let is_current = |task: &Task| {
        let service = state.services.get(&task.service_id);
        let is_newest = service.is_some_and(|service| service.spec_version == task.spec_version);
        is_newest && should_run(task) && task.status.state() == TaskState::Running
    };
    let live = state.tasks.values().filter(|task| !has_ended(task));
    let (current, in_transit): (Vec<_>, Vec<_>) = live.partition(|task| is_current(task));
    let leader = running.manager.leader().borrow().clone();
    StateCounts {
        leads: leader.is_some_and(|leader| leader.raft_id == running.raft_id),
        nodes_down: state
            .nodes
            .values()
            .filter(|node| node.raft_id == 0 && node.state() == NodeState::Down)
            .count(),
        tasks: state.tasks.len(),
        current: current.len(),
        in_transit: in_transit.len(),
    }
}
