//! `docker swarm join`: gets a certificate, and starts a manager if the token is a manager token. Undoes
//! everything on an error. Decides when a new manager may abandon its join. `bootstrap_calls.rs` calls the
//! managers, `leader/voter_promotion.rs` is the leader's side, and `agent/node/src/daemon/join.rs` chooses
//! the node's addresses.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use skep_common::chain;
use skep_model::*;
use tokio::sync::watch;

use super::bootstrap_calls::{fetch_root, issue};
use super::error::{JoinError, RunError};
use super::files::{self, MemberInfo};
use super::integrity;
use super::membership_step::Step;
use super::start::{self, ManagerConfig, RunningManager};
use crate::ca::authority::generate_csr;
use crate::ca::{Identity, token};
use crate::clock::Clock;
use crate::raft::catch_up::is_listed;
use crate::raft::store::StoreOptions;
use crate::rpc::channel::Credentials;
use crate::rpc::client::{ClientError, NodeClient};
use crate::rpc::wire::IssueRequest;
use crate::server::bind;

/// How long a new voter may take to apply the log that it has copied.
const APPLY_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a manager that aborts its join tries to notify the other managers.
const ABORT_NOTIFY_TIMEOUT: Duration = Duration::from_secs(5);

/// The information that a joining node sends about itself.
#[derive(Clone, Debug)]
pub struct JoinParams {
    /// This node's routable address, without a port.
    pub address: String,
    /// The address for overlay traffic. If empty, `address` is used.
    pub data_path_address: String,
    pub description: NodeDescription,
    pub availability: Availability,
    /// The highest feature level that this binary supports.
    pub newest_level: u32,
    pub clock: Clock,
}

/// The outcome of a join. It includes a running manager only if the node joined as a manager.
pub struct JoinOutcome {
    pub identity: Identity,
    pub managers: Managers,
    pub running: Option<RunningManager>,
}

/// Joins a swarm as a worker or a manager, depending on the token. `remote_addrs` are the `host:port`
/// addresses of managers. After an error, this node is in no swarm.
pub async fn join(
    state_dir: &Path,
    listen: SocketAddr,
    advertise: &str,
    remote_addrs: &[String],
    join_token: &str,
    params: JoinParams,
) -> Result<JoinOutcome, JoinError> {
    integrity::prepare(state_dir, Step::Join)?;
    let newest_level = params.newest_level;
    // Bind before requesting a certificate, because a node that cannot listen must not become a manager. A
    // failed bind is reported only once the role is known, because a worker needs no port.
    let listener = bind(listen).await;
    let clock = params.clock.clone();
    let joined = async {
        let issued = request_certificate(remote_addrs, join_token, advertise, params).await?;
        let identity = issued.identity;
        let mut managers = issued.managers;
        if managers.addresses.is_empty() {
            managers.addresses = remote_addrs.to_vec();
        }
        let info = MemberInfo {
            raft_id: issued.raft_id,
            listen,
            advertise: advertise.to_string(),
            managers: managers.addresses.clone(),
        };
        let start_member = async {
            // Store the identity and `node.json` before the other managers rely on this node, so that the
            // node resumes the join after a crash.
            files::store(state_dir, &identity, &info)?;
            if identity.role == Role::Worker {
                integrity::finish(state_dir)?;
                return Ok(None);
            }
            let config = ManagerConfig {
                newest_level,
                initial_roster: managers.roster.clone(),
                clock: clock.clone(),
                ..info.manager_config(state_dir, identity.clone(), None)
            };
            let running = start::assemble_on(listener?, config, StoreOptions::new(newest_level)).await?;
            become_member(state_dir, running, without_address(&managers, advertise))
                .await
                .map(Some)
        };
        let running = match start_member.await {
            Ok(running) => running,
            Err(error) => {
                abort_join(&identity, without_address(&managers, advertise), clock).await;
                return Err(error);
            }
        };
        Ok(JoinOutcome {
            identity,
            managers,
            running,
        })
    };
    let joined = joined.await;
    if joined.is_err() {
        integrity::clear(state_dir)?;
    }
    joined
}

fn without_address(managers: &Managers, excluded: &str) -> Managers {
    let mut others = managers.clone();
    others.addresses.retain(|address| address != excluded);
    others
}

/// Notifies the managers that this node aborts its join. If they miss this, they clean up later.
async fn abort_join(identity: &Identity, managers: Managers, clock: Clock) {
    let client = NodeClient::new(Credentials {
        identity: watch::Sender::new(identity.clone()).subscribe(),
        local_manager: None,
        managers: watch::Sender::new(managers).subscribe(),
        clock,
    });
    if let Err(error) = client.leave_within(ABORT_NOTIFY_TIMEOUT).await {
        tracing::warn!(error = %chain(&error), "notify the managers that the join failed");
    }
}

struct IssuedCertificate {
    identity: Identity,
    raft_id: u64,
    managers: Managers,
}

async fn request_certificate(
    remote_addrs: &[String],
    join_token: &str,
    advertise: &str,
    params: JoinParams,
) -> Result<IssuedCertificate, JoinError> {
    token::parse(join_token).map_err(|_| JoinError::InvalidToken)?;
    let (key_pem, csr_pem) = generate_csr().map_err(RunError::from)?;
    let data_path_address = if params.data_path_address.is_empty() {
        params.address.clone()
    } else {
        params.data_path_address
    };
    let request = IssueRequest {
        token: join_token.to_string(),
        csr_pem,
        availability: params.availability.into(),
        address: params.address,
        data_path_address,
        manager_address: advertise.to_string(),
        description: Some(params.description),
        newest_level: params.newest_level,
    };
    let mut last_error = JoinError::NoRemote;
    for address in remote_addrs {
        let issued = async {
            let root_pem = fetch_root(address, join_token).await?;
            let reply = issue(address, &root_pem, request.clone(), &params.clock).await?;
            Ok::<_, JoinError>((root_pem, reply))
        };
        match issued.await {
            Ok((root_pem, reply)) => {
                let identity =
                    Identity::from_pem(reply.cert_pem, key_pem, root_pem).ok_or(RunError::Certificate)?;
                return Ok(IssuedCertificate {
                    identity,
                    raft_id: reply.raft_id,
                    managers: Managers {
                        addresses: reply.managers,
                        roster: reply.roster.unwrap_or_default(),
                    },
                });
            }
            // Try the next manager only if this one was unreachable. A refusal would be the same from all
            // managers.
            Err(error @ JoinError::Unreachable { .. }) => last_error = error,
            Err(error) => return Err(error),
        }
    }
    Err(last_error)
}

/// Asks the leader to make this manager a voter, and waits until this manager has the swarm's state. On an
/// error, the manager is stopped.
///
/// A manager that may already be a voter never aborts its join, because the quorum may need it. The join is
/// then reported as successful, and the agent keeps repeating the request ([`super::promote::join_raft`]).
async fn become_member(
    state_dir: &Path,
    running: RunningManager,
    others: Managers,
) -> Result<RunningManager, JoinError> {
    let client = NodeClient::new(running.credentials(others));
    // Remove the marker of the unfinished join before this manager can become a voter. If the removal fails,
    // the join must be aborted, and a voter can no longer abort it.
    let result = match integrity::finish(state_dir) {
        Ok(()) => client.join("").await.map_err(JoinError::NotMember),
        Err(error) => Err(error.into()),
    };
    if let Err(error) = result {
        // This manager's Raft log shows whether it may already be a voter. Close all connections before
        // reading the log, so that no entry arrives between the check and the manager's stop.
        running.gate.close();
        let may_vote = match &error {
            JoinError::NotMember(ClientError::Refused(_)) => running.is_voter(),
            _ => is_listed(&running.group).await,
        };
        if !may_vote {
            running.stop().await;
            return Err(error);
        }
        running.gate.open();
        tracing::warn!(error = %chain(&error), "this manager may be a voter already: it stays");
    }
    let mut state = running.manager.state();
    let node_id = running.identity.node_id.clone();
    let arrived = state.wait_for(|state| state.nodes.contains_key(&node_id) && running.is_voter());
    if !matches!(tokio::time::timeout(APPLY_TIMEOUT, arrived).await, Ok(Ok(_))) {
        tracing::warn!("this manager does not have the swarm's state yet");
    }
    Ok(running)
}
