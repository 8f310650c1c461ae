//! Checks for each call to a manager whether the caller may use the method. Closes the connections of removed
//! or demoted nodes after a short delay. `control/orchestrator/src/authorization.rs` defines what a
//! certificate allows, and has the error texts.
//!
//! `control/manager/proto/` defines the policy of each method. A path without a policy is refused. The check
//! runs before any of the call's content is read.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::{BoxFuture, Either, Ready, ready};
use parking_lot::Mutex;
use skep_common::timer_grid;
use skep_model::{CertClaims, ClusterId, NodeId, Roster, Subject};
use skep_orchestrator::authorization::{Access, Denied, View};
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use tonic::codegen::http;
use tonic::service::Routes;
use tonic::{Request, Status};
use tower::layer::layer_fn;
use tower::{Layer, Service};

use super::node_limits::{self, Budget, Call, Class};
use crate::raft::group::Group;
use crate::rpc::connection_gate::Peer;
use crate::rpc::denial;

include!(concat!(env!("OUT_DIR"), "/access.rs"));

/// How long a connection stays open after its node has lost access, so that the response to a leave request
/// can still arrive.
const CLOSE_GRACE_PERIOD: Duration = Duration::from_secs(1);
/// Minimum interval between two access checks of all connections.
const MIN_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum interval between two access checks of all connections. Checks run even if no node has changed,
/// because the Raft membership can change without a change of the state.
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Max time to produce a response, regardless of the caller's deadline.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// The only method exempt from [`RESPONSE_TIMEOUT`]. A snapshot's duration depends on its size and the link,
/// and its sender sets the deadline.
const INSTALL_SNAPSHOT_PATH: &str = "/skep.v1.Raft/InstallSnapshot";

/// Applies [`RESPONSE_TIMEOUT`] to a response.
fn with_response_timeout<E>(
    path: &str,
    response: impl Future<Output = Result<http::Response<Body>, E>> + Send + 'static,
) -> BoxFuture<'static, Result<http::Response<Body>, E>> {
    if path == INSTALL_SNAPSHOT_PATH {
        return Box::pin(response);
    }
    Box::pin(async {
        let timed_out = |_| Ok(Status::deadline_exceeded("the response timed out").into_http());
        tokio::time::timeout(RESPONSE_TIMEOUT, response)
            .await
            .unwrap_or_else(timed_out)
    })
}

/// Who may call a method, and within which limits.
#[derive(Clone, Copy)]
pub struct Policy {
    pub access: Access,
    class: Class,
    /// The max size of one request message, in bytes.
    pub max_message: usize,
}

fn policy_for(path: &str) -> Result<Policy, Status> {
    let method = METHODS.iter().find(|(method, _)| *method == path);
    method
        .map(|(_, policy)| *policy)
        .ok_or_else(|| Status::unimplemented("there is no such method"))
}

/// The caller's identity. It is in the extensions of every request that was authorized with a certificate.
#[derive(Clone)]
struct Caller(Arc<CertClaims>);

/// Returns the claims of the caller's certificate.
pub(super) fn caller_claims<T>(request: &Request<T>) -> Result<Arc<CertClaims>, Status> {
    let caller = request.extensions().get::<Caller>();
    Ok(caller.ok_or_else(unauthenticated)?.0.clone())
}

/// Returns the subject of the caller's certificate.
pub(super) fn caller<T>(request: &Request<T>) -> Result<Subject, Status> {
    Ok(caller_claims(request)?.subject.clone())
}

/// Returns the source address of the caller's connection.
pub(super) fn source<T>(request: &Request<T>) -> Option<IpAddr> {
    request.extensions().get::<Peer>()?.source
}

/// The error for a caller without a node certificate.
pub(super) fn unauthenticated() -> Status {
    Status::unauthenticated("this call needs a node certificate")
}

struct Connection {
    claims: Arc<CertClaims>,
    level: Access,
    token: CancellationToken,
}

/// Authorizes calls and connections.
pub struct Authorizer {
    group: Arc<Group>,
    cluster_id: ClusterId,
    /// The list of managers that this node received when it became a manager.
    initial_roster: Roster,
    /// Open connections of nodes.
    connections: Mutex<Vec<Connection>>,
    /// The rate and call limits of each node, by node id. A budget outlives connections, so reconnecting does
    /// not refill it.
    budgets: Mutex<BTreeMap<NodeId, Arc<Budget>>>,
}

impl Authorizer {
    pub fn new(group: Arc<Group>, cluster_id: &ClusterId, initial_roster: Roster) -> Authorizer {
        Authorizer {
            group,
            cluster_id: cluster_id.clone(),
            initial_roster,
            connections: Mutex::default(),
            budgets: Mutex::default(),
        }
    }

    pub(super) fn belongs_to_swarm(&self, claims: &CertClaims) -> bool {
        claims.subject.cluster_id == self.cluster_id
    }

    fn with_view<T>(&self, claims: &CertClaims, check: impl FnOnce(&View<'_>) -> T) -> T {
        let Subject { node_id, raft_id, .. } = &claims.subject;
        let state = self.group.state().borrow().clone();
        check(&View {
            state: &state,
            initial_roster: &self.initial_roster,
            is_member: *raft_id != 0 && self.group.is_member(*raft_id, node_id),
            now: self.group.clock().now_s(),
        })
    }

    /// Checks that the certificate's subject currently has `access`.
    pub(super) fn admit(&self, claims: &CertClaims, access: Access) -> Result<(), Denied> {
        if !self.belongs_to_swarm(claims) {
            return Err(Denied::Unknown);
        }
        self.with_view(claims, |view| view.admit(claims, access))
    }

    fn access_level(&self, claims: &CertClaims) -> Option<Access> {
        if !self.belongs_to_swarm(claims) {
            return None;
        }
        self.with_view(claims, |view| view.highest_access(claims))
    }

    /// Tracks a connection, so that it is closed when its node loses access. Returns false if the node has no
    /// access at all.
    pub(super) fn track_connection(&self, claims: &Arc<CertClaims>, token: &CancellationToken) -> bool {
        let Some(level) = self.access_level(claims) else {
            return false;
        };
        self.connections.lock().push(Connection {
            claims: claims.clone(),
            level,
            token: token.clone(),
        });
        true
    }

    /// Ends connections of nodes that were demoted or removed, or that left.
    pub async fn watch_access(self: Arc<Self>) {
        let mut state = self.group.state();
        loop {
            let nodes = state.borrow_and_update().nodes.clone();
            self.check_connections();
            self.budgets
                .lock()
                .retain(|node_id, _| nodes.contains_key(node_id));
            tokio::time::sleep(MIN_CHECK_INTERVAL).await;
            // Wait only for node changes. Task and service changes do not affect access, and happen
            // constantly in a busy swarm.
            let changed = state.wait_for(|state| nodes.changes_to(&state.nodes).next().is_some());
            if let Ok(Err(_)) =
                tokio::time::timeout_at(timer_grid::deadline(MAX_CHECK_INTERVAL), changed).await
            {
                return;
            }
        }
    }

    fn check_connections(&self) {
        self.connections.lock().retain_mut(|connection| {
            if connection.token.is_cancelled() {
                return false;
            }
            if let Some(level) = self.access_level(&connection.claims)
                && level >= connection.level
            {
                // The access level can rise: the certificate may be newer than this manager's state, and
                // grants more once the state has caught up.
                connection.level = level;
                return true;
            }
            let node_id = &connection.claims.subject.node_id;
            tracing::info!(
                node_id = node_id.as_str(),
                "the node lost its access: closing a connection"
            );
            let token = connection.token.clone();
            tokio::spawn(async move {
                tokio::time::sleep(CLOSE_GRACE_PERIOD).await;
                token.cancel();
            });
            false
        });
    }

    pub(super) fn budget(&self, node_id: &NodeId) -> Arc<Budget> {
        self.budgets.lock().entry(node_id.clone()).or_default().clone()
    }

    pub(super) fn has_max_connections(&self, node_id: &NodeId) -> bool {
        let connections = self.connections.lock();
        let open = connections.iter().filter(|connection| {
            connection.claims.subject.node_id == node_id && !connection.token.is_cancelled()
        });
        open.count() >= node_limits::MAX_CONNECTIONS
    }

    /// Authorizes a request, and limits the size of its body. Also counts the call against the node's rate
    /// and call limits. Methods that only managers may call are not counted, because Raft must never wait.
    fn accept(&self, request: &mut http::Request<Body>) -> Result<Option<Arc<Call>>, Status> {
        let policy = policy_for(request.uri().path())?;
        let mut call = None;
        if let Some(caller) = self.authorize(policy.access, request.extensions().get())? {
            if policy.access < Access::Manager {
                call = Some(self.budget(&caller.0.subject.node_id).open(policy.class)?);
            }
            request.extensions_mut().insert(caller);
        }
        let body = std::mem::take(request.body_mut());
        *request.body_mut() = node_limits::limit_request(body, policy.max_message, call.clone());
        Ok(call)
    }

    /// Returns the caller's identity, or the reason why the call is denied.
    fn authorize(&self, access: Access, peer: Option<&Peer>) -> Result<Option<Caller>, Status> {
        let Some(claims) = peer.and_then(|peer| peer.claims.clone()) else {
            return (access == Access::Anyone)
                .then_some(None)
                .ok_or_else(unauthenticated);
        };
        // A caller with a certificate must still belong to the swarm, even for methods that are open to
        // anyone.
        let access = match access {
            Access::Anyone => Access::LeavingNode,
            other => other,
        };
        match self.admit(&claims, access) {
            Ok(()) => Ok(Some(Caller(claims))),
            Err(denied) => Err(denial::to_status(denied)),
        }
    }
}

/// Returns the layer that puts [`AuthorizationService`] in front of all services.
pub(super) fn authorization_layer(
    authorizer: Arc<Authorizer>,
) -> impl Layer<Routes, Service = AuthorizationService<Routes>> + Clone {
    layer_fn(move |inner| AuthorizationService {
        authorizer: authorizer.clone(),
        inner,
    })
}

#[derive(Clone)]
pub(super) struct AuthorizationService<S> {
    authorizer: Arc<Authorizer>,
    inner: S,
}

impl<S> Service<http::Request<Body>> for AuthorizationService<S>
where
    S: Service<http::Request<Body>, Response = http::Response<Body>>,
    S::Future: Send + 'static,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future =
        Either<BoxFuture<'static, Result<S::Response, S::Error>>, Ready<Result<S::Response, S::Error>>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
        match self.authorizer.accept(&mut request) {
            Ok(call) => {
                let uri = request.uri().clone();
                let response = self.inner.call(request);
                Either::Left(with_response_timeout(uri.path(), async move {
                    Ok(response
                        .await?
                        .map(|body| node_limits::hold_until_sent(body, call)))
                }))
            }
            Err(status) => Either::Right(ready(Ok(status.into_http()))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_snapshots_are_exempt_from_response_timeout() {
        for (path, _) in METHODS {
            let slow = async {
                tokio::time::sleep(10 * RESPONSE_TIMEOUT).await;
                Ok::<_, Status>(http::Response::new(Body::empty()))
            };
            let response = with_response_timeout(path, slow).await.unwrap();
            let is_cut = Status::from_header_map(response.headers()).is_some();
            assert_eq!(is_cut, !path.ends_with("/InstallSnapshot"), "{path}");
        }
    }
}
