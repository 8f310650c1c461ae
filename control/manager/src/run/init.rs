//! `docker swarm init`: makes a new swarm, with defaults such as the subnet size.

use std::net::SocketAddr;
use std::path::Path;

use skep_model::id::object_id;
use skep_model::*;
use skep_orchestrator::trusted_roots;

use super::error::RunError;
use super::files::{self, MemberInfo};
use super::integrity;
use super::membership_step::Step;
use super::start::{self, ManagerConfig, RunningManager};
use crate::ca::authority::{Authority, SigningRequest, generate_csr, node_cert_lifetime};
use crate::ca::{Identity, UnlockKey, token};
use crate::clock::Clock;
use crate::raft::store::StoreOptions;

/// The generation of a new swarm (see [`LogPosition`]). It is 1, so that the swarm's certificates count as
/// newer than generation 0, the default outside any swarm.
const FIRST_GENERATION: u64 = 1;

/// The parameters of a new swarm. Zeros and empty lists select Swarm's defaults.
#[derive(Clone, Debug)]
pub struct InitParams {
    pub spec: ClusterSpec,
    pub default_address_pools: Vec<String>,
    /// The prefix length of new subnets. 0 means 24.
    pub subnet_size: u32,
    /// The VXLAN port. 0 means 4789.
    pub data_path_port: u32,
    /// This node's routable address, without a port.
    pub address: String,
    /// The address for overlay traffic. If empty, `address` is used.
    pub data_path_address: String,
    pub description: NodeDescription,
    pub availability: Availability,
    /// The highest feature level that this binary supports. The swarm starts at this level.
    pub newest_level: u32,
    pub clock: Clock,
}

/// Creates a swarm: generates the CA, tokens and keys, starts a single-member Raft group, and commits the
/// `InitCluster` command. Fails if this node is already in a swarm. On an error, nothing remains of the new
/// swarm.
pub async fn init(
    state_dir: &Path,
    listen: SocketAddr,
    advertise: &str,
    params: InitParams,
) -> Result<(RunningManager, Identity), RunError> {
    integrity::prepare(state_dir, Step::Init)?;
    let authority = Authority::generate()?;
    let subject = Subject {
        node_id: object_id(rand::random()).into(),
        cluster_id: object_id(rand::random()).into(),
        raft_id: 1,
        since: LogPosition {
            generation: FIRST_GENERATION,
            index: 0,
        },
    };
    let (key_pem, csr_pem) = generate_csr()?;
    let request = SigningRequest::from_pem(&csr_pem)?;
    let lifetime = node_cert_lifetime(&params.spec);
    let cert_pem = authority.sign(&request, &subject, params.clock.now_s(), lifetime)?;
    let identity =
        Identity::from_pem(cert_pem, key_pem, authority.root_pem.clone()).ok_or(RunError::Certificate)?;
    let info = MemberInfo::for_sole_manager(identity.raft_id, listen, advertise);
    let config = ManagerConfig {
        newest_level: params.newest_level,
        clock: params.clock.clone(),
        ..info.manager_config(state_dir, identity.clone(), None)
    };
    let running = start::assemble(config, StoreOptions::new(params.newest_level)).await?;
    let bootstrap = async {
        running.group.bootstrap(advertise).await?;
        let command = first_command(&identity, &authority, request.key_digest(), advertise, params);
        running
            .proposer
            .propose(command)
            .await
            .map_err(RunError::FirstCommand)?;
        files::store(state_dir, &identity, &info)?;
        integrity::finish(state_dir)
    };
    match bootstrap.await {
        Ok(()) => Ok((running, identity)),
        Err(error) => {
            running.stop().await;
            integrity::clear(state_dir)?;
            Err(error)
        }
    }
}

/// Returns a cluster record that contains only new keys, a new root certificate and new join tokens.
///
/// # Errors
/// Fails if the root certificate cannot be created.
pub fn new_keys() -> Result<Cluster, RunError> {
    Ok(with_keys(&Authority::generate()?))
}

fn with_keys(authority: &Authority) -> Cluster {
    Cluster {
        root_ca_cert: authority.root_pem.clone(),
        root_ca_key: authority.root_key_pem.clone(),
        worker_token: token::generate(&authority.root_pem, rand::random()),
        manager_token: token::generate(&authority.root_pem, rand::random()),
        probe_key: rand::random::<[u8; 32]>().to_vec(),
        mesh_seed: rand::random(),
        commit_proof_key: rand::random::<[u8; 32]>().to_vec(),
        generation: FIRST_GENERATION,
        ..Default::default()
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
        // As in Swarm, the API shows the default address pools if the user specified them, or if the user
        // specified no subnet size.
        default_address_pools_set: !params.default_address_pools.is_empty() || params.subnet_size == 0,
        default_address_pools: params.default_address_pools,
        subnet_size: or(params.subnet_size, 24),
        data_path_port: or(params.data_path_port, 4789),
        level: params.newest_level,
        rotates_logs_by_default: params.newest_level >= skep_model::feature_level::UNATTENDED,
        ..with_keys(authority)
    };
    let data_path_address = if params.data_path_address.is_empty() {
        params.address.clone()
    } else {
        params.data_path_address
    };
    let node = Node {
        id: identity.node_id.clone(),
        spec: NodeSpec {
            role: Role::Manager.into(),
            availability: params.availability.into(),
            ..Default::default()
        },
        manager_address: advertise.to_string(),
        address: params.address,
        data_path_address,
        description: Some(params.description),
        state: NodeState::Unknown.into(),
        max_level: params.newest_level,
        key,
        trust_digest: trusted_roots::digest(&authority.root_pem),
        issuer_digest: trusted_roots::digest(&authority.root_pem),
        ..Default::default()
    };
    Change::InitCluster(
        InitCluster {
            cluster,
            node,
            ingress_network_id: object_id(rand::random()).into(),
            ingress_subnet: String::new(),
        }
        .into(),
    )
}
