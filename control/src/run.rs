//! Makes a new swarm (`docker swarm init`), with defaults such as the subnet size, and defines the errors of all steps in `run/`.
//! `run/join.rs` joins a swarm, `run/promote.rs` promotes and demotes, `run/start.rs` starts and stops a manager.
//!
//! A state directory holds `node.json` ([`Facts`]), the identity (`node.crt`, `root.crt`) and, for a manager, `raft/`.
//! While a node makes, joins or leaves a swarm, another file says so ([`whole`]).

mod alone;
mod files;
mod join;
mod kept;
mod lock;
mod promote;
mod restore;
mod start;
pub mod whole;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use skep_swarm::core::{level, root};
use skep_swarm::model::Subject;
use skep_swarm::model::id::object_id;
use skep_swarm::model::*;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::ca::authority::{Authority, KeyRequest, make_request, node_life};
use crate::ca::{AuthorityError, Identity, IdentityError, UnlockKey, token};
use crate::clock::Clock;
use crate::manager::{ControlError, Manager, Propose};
use crate::raft::group::{Group, GroupError, Store};
use crate::raft::seal::SealError;
use crate::rpc::gate::Gate;
use crate::rpc::server::ServerError;

pub use alone::force_new_cluster;
pub use files::{clear, store_facts, stored, stored_node_id};
pub use join::{JoinError, join};
pub use kept::{kept, take_back};
pub use lock::{relock, store_identity};
pub use promote::{demote, enter, promote};
pub use restore::restore;
pub use start::start;

/// Of [`Moment`]: certificates of a swarm are newer than what a node in no swarm knows.
const FIRST_GENERATION: u64 = 1;

/// What a manager is started from.
#[derive(Clone, Debug)]
pub struct ManagerConfig {
    pub state_dir: PathBuf,
    pub listen: SocketAddr,
    /// `host:port` that other nodes reach this manager by.
    pub advertise: String,
    pub identity: Identity,
    pub raft_id: u64,
    /// Opens the store where managers are locked.
    pub unlock: Option<UnlockKey>,
    /// The newest level that this version knows ([`skep_swarm::core::level`]).
    pub newest_level: u32,
    /// The managers as this node was last told of them: whom to believe until its own state says more.
    pub told: Roster,
    pub clock: Clock,
}

/// What a new swarm is made from. Zeros and empty lists mean Swarm's defaults.
#[derive(Clone, Debug)]
pub struct InitParams {
    pub spec: ClusterSpec,
    pub default_address_pools: Vec<String>,
    /// Prefix length; 0 = 24.
    pub subnet_size: u32,
    /// 0 = 4789.
    pub data_path_port: u32,
    /// Routable address of this node, without port.
    pub address: String,
    /// Empty = `address`.
    pub data_path_address: String,
    pub description: NodeDescription,
    pub availability: Availability,
    /// The newest level that this version knows: the swarm starts at it.
    pub newest_level: u32,
    pub clock: Clock,
}

/// What a joining node says of itself.
#[derive(Clone, Debug)]
pub struct JoinParams {
    /// Routable address of this node, without port.
    pub address: String,
    /// Empty = `address`.
    pub data_path_address: String,
    pub description: NodeDescription,
    pub availability: Availability,
    /// The newest level that this version knows.
    pub newest_level: u32,
    pub clock: Clock,
}

/// What a member of a swarm knows of itself between two runs, beside its identity (`node.json` in the state directory).
#[derive(Clone, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct Facts {
    /// 0 for a worker.
    pub raft_id: u64,
    pub listen: SocketAddr,
    pub advertise: String,
    /// `host:port` of the managers at the time of the join; the assignments tell of newer ones.
    pub managers: Vec<String>,
}

impl Facts {
    /// What [`start`] takes.
    pub fn manager_config(
        &self,
        state_dir: &Path,
        identity: Identity,
        unlock: Option<UnlockKey>,
    ) -> ManagerConfig {
        ManagerConfig {
            state_dir: state_dir.to_path_buf(),
            listen: self.listen,
            advertise: self.advertise.clone(),
            identity,
            raft_id: self.raft_id,
            unlock,
            newest_level: level::NEWEST,
            told: Roster::default(),
            clock: Clock::default(),
        }
    }
}

/// The outcome of a join. A worker runs no manager.
pub struct Joined {
    pub identity: Identity,
    pub node_id: String,
    pub role: Role,
    pub cluster_id: String,
    pub managers: Managers,
    pub running: Option<RunningManager>,
}

/// For users, whatever of a node's files is missing or damaged.
pub const WAY_BACK: &str = "Nothing was changed. Put the file back from a backup, or give up what this node has of its swarm with `docker swarm leave --force`";

#[derive(Debug, thiserror::Error)]
pub enum RunError {
    #[error("{operation} {path}")]
    File {
        operation: &'static str,
        path: PathBuf,
        source: std::io::Error,
    },
    #[error("{path} does not decode")]
    Facts {
        path: PathBuf,
        source: serde_json::Error,
    },
    #[error(
        "{missing} is missing, but {found} is there: this node was in a swarm. {}",
        WAY_BACK
    )]
    Missing { missing: PathBuf, found: PathBuf },
    #[error("a `{}` of this node was cut short: run it again", step.command())]
    Unfinished { step: whole::Step },
    #[error("this node is part of a swarm already")]
    AlreadyMember,
    /// Another unlock key is needed, or one at all.
    #[error("what this node stored is locked")]
    Locked,
    #[error("the swarm's unlock key")]
    UnlockKey(#[source] crate::ca::InvalidKey),
    #[error(transparent)]
    Backup(#[from] skep_swarm::core::backup::BackupError),
    #[error(
        "a manager of this swarm still runs at {address}, and a restore would make a second swarm of the same nodes. If that manager \
         has no leader, run `docker swarm init --force-new-cluster` there: its data is newer. To go back to the backup, run \
         `docker swarm leave --force` on all managers first"
    )]
    StillRuns { address: String },
    #[error("the lock of the Raft store")]
    Lock(#[source] SealError),
    #[error("this node is in no swarm")]
    NotMember,
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Authority(#[from] AuthorityError),
    #[error("the certificate that was just made is not a node certificate")]
    Certificate,
    #[error(transparent)]
    Group(#[from] GroupError),
    #[error(transparent)]
    Server(#[from] ServerError),
    #[error("start a thread for the pulses between managers")]
    Thread(#[source] std::io::Error),
    #[error("the first command was not committed: {0}")]
    FirstCommand(#[source] ControlError),
}

/// A manager at work: Raft member, node RPC, and the leader's loops while it leads.
pub struct RunningManager {
    pub manager: Manager,
    pub identity: Identity,
    pub raft_id: u64,
    /// `host:port`.
    pub advertise: String,
    group: Arc<Group>,
    #[cfg(test)]
    lead: Arc<crate::leader::Lead>,
    renewed: watch::Sender<Identity>,
    gate: Arc<Gate>,
    tasks: TaskTracker,
    life: Life,
}

/// Ends a manager that is dropped without [`RunningManager::stop`], so that its port and its store become free.
struct Life {
    group: Arc<Group>,
    gate: Arc<Gate>,
    stop: CancellationToken,
}

impl Drop for Life {
    fn drop(&mut self) {
        self.gate.shut();
        self.stop.cancel();
        // Without a runtime the Raft core is gone already.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            let group = self.group.clone();
            runtime.spawn(async move { group.shut_down().await });
        }
    }
}

/// Makes a swarm: CA, tokens, keys, a single-member Raft, and the first command. Fails if this node is in a swarm already. On
/// an error, nothing remains of the new one.
pub async fn init(
    state_dir: &Path,
    listen: SocketAddr,
    advertise: &str,
    params: InitParams,
) -> Result<(RunningManager, Identity), RunError> {
    whole::prepare(state_dir, whole::Step::Init)?;
    let authority = Authority::make()?;
    let subject = Subject {
        node_id: object_id(rand::random()),
        cluster_id: object_id(rand::random()),
        raft_id: 1,
        since: Moment {
            generation: FIRST_GENERATION,
            index: 0,
        },
    };
    let (key_pem, csr_pem) = make_request()?;
    let request = KeyRequest::read(&csr_pem)?;
    let life = node_life(&params.spec);
    let cert_pem = authority.sign(&request, &subject, params.clock.now_s(), life)?;
    let identity =
        Identity::from_pem(cert_pem, key_pem, authority.root_pem.clone()).ok_or(RunError::Certificate)?;
    let config = ManagerConfig {
        state_dir: state_dir.to_path_buf(),
        listen,
        advertise: advertise.to_string(),
        identity: identity.clone(),
        raft_id: identity.raft_id,
        unlock: None,
        newest_level: params.newest_level,
        told: Roster::default(),
        clock: params.clock.clone(),
    };
    let running = start::assemble(config, Store::new(params.newest_level)).await?;
    let found = async {
        running.group.found(advertise).await?;
        let command = first_command(&identity, &authority, request.key(), advertise, params);
        running
            .group
            .propose(command)
            .await
            .map_err(RunError::FirstCommand)?;
        files::store(
            state_dir,
            &identity,
            &running.facts(listen, vec![advertise.to_string()]),
        )?;
        whole::finish(state_dir)
    };
    match found.await {
        Ok(()) => Ok((running, identity)),
        Err(error) => {
            running.stop().await;
            files::clear(state_dir)?;
            Err(error)
        }
    }
}

fn first_command(
    identity: &Identity,
    authority: &Authority,
    key: Vec<u8>,
    advertise: &str,
    params: InitParams,
) -> Change {
    let or = |value: u32, default: u32| if value == 0 { default } else { value };
    let mut spec = params.spec;
    // Swarm allows no other name.
    spec.name = "default".to_string();
    let cluster = Cluster {
        id: identity.cluster_id.clone(),
        unlock_key: if spec.encryption.auto_lock_managers {
            UnlockKey::new(rand::random()).text()
        } else {
            String::new()
        },
        spec,
        // Swarm shows the default to who gave neither pools nor a size.
        default_address_pools_set: !params.default_address_pools.is_empty() || params.subnet_size == 0,
        default_address_pools: params.default_address_pools,
        subnet_size: or(params.subnet_size, 24),
        data_path_port: or(params.data_path_port, 4789),
        root_ca_cert: authority.root_pem.clone(),
        root_ca_key: authority.root_key_pem.clone(),
        worker_token: token::make(&authority.root_pem, rand::random()),
        manager_token: token::make(&authority.root_pem, rand::random()),
        probe_key: rand::random::<[u8; 32]>().to_vec(),
        mesh_seed: rand::random(),
        level: params.newest_level,
        seen_key: rand::random::<[u8; 32]>().to_vec(),
        generation: FIRST_GENERATION,
        ..Default::default()
    };
    let data_path_address = if params.data_path_address.is_empty() {
        params.address.clone()
    } else {
        params.data_path_address
    };
    let node = Node {
        id: identity.node_id.clone(),
        spec: NodeSpec {
            role: Role::Manager as i32,
            availability: params.availability as i32,
            ..Default::default()
        },
        manager_address: advertise.to_string(),
        address: params.address,
        data_path_address,
        description: Some(params.description),
        state: NodeState::Unknown as i32,
        newest_level: params.newest_level,
        key,
        trust_digest: root::digest(&authority.root_pem),
        issuer_digest: root::digest(&authority.root_pem),
        ..Default::default()
    };
    Change::InitCluster(InitCluster {
        cluster,
        node,
        ingress_network_id: object_id(rand::random()),
        ingress_subnet: String::new(),
    })
}

#[cfg(test)]
mod tests;
