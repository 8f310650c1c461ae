//! A node's calls to the managers outside its session, for example to renew its certificate, leave the swarm, or become a manager.
//! Other calls get an address for a standalone container, send a log, or open a connection to a container. Sets the timeouts, and
//! returns the error "no manager answered".

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rand::seq::SliceRandom;
use skep_model::*;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Request, Status, Streaming};

use crate::ca::Identity;
use crate::ca::authority::{AuthorityError, make_request};
use crate::rpc::channel::{ANY_MANAGER, Credentials, Dialer, Trust, described, within};
use crate::rpc::line::{End, Line, PIECES, line};
use crate::rpc::wire::ca_client::CaClient;
use crate::rpc::wire::control_client::ControlClient;
use crate::rpc::wire::logs_client::LogsClient;
use crate::rpc::wire::membership_client::MembershipClient;
use crate::rpc::wire::reverse_tunnel_client::ReverseTunnelClient;
use crate::rpc::wire::{
    JoinRequest, LogChunk, LogRequest, MembershipResponse, RenewRequest, TunnelChunk, TunnelRequest,
};

/// As long as a manager waits for a new leader.
const CALL_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a new manager looks for a leader, and waits for one answer of the leader.
const MEMBERSHIP_TIMEOUT: Duration = Duration::from_secs(40);
const RETRY: Duration = Duration::from_millis(200);
const NO_MANAGER: &str = "no manager is known";
/// Connections for logs and visits that are being opened at a time. A manager closes handshakes of an address that has too many
/// (`core/strangers.rs`).
const OPENING: usize = 16;

#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    #[error("no manager answered: {last}")]
    Unreachable { last: String },
    /// The leader's apply refused it.
    #[error("{}", .0.message)]
    Refused(Refused),
    #[error(transparent)]
    Authority(#[from] AuthorityError),
    #[error("the manager's answer is not a certificate of this node")]
    Certificate,
}

/// Calls any manager that answers. A call fails if none does in time, or if the leader refuses what it asks for.
pub struct NodeClient {
    credentials: Credentials,
    dialer: Dialer,
    opening: Semaphore,
}

impl NodeClient {
    pub fn new(credentials: Credentials) -> NodeClient {
        NodeClient {
            dialer: Dialer::new(Trust::Member(credentials.clone()), Arc::default()),
            credentials,
            opening: Semaphore::new(OPENING),
        }
    }

    /// Calls the managers in random order until one serves. One that does not know this node yet, does not lead or is
    /// not there is passed over (`None` or such a status); other failures end the search, for the call may have worked.
    async fn call<Q: Clone, T, F>(
        &self,
        deadline: Duration,
        request: Q,
        call: impl Fn(Channel, Request<Q>) -> F,
    ) -> Result<T, ClientError>
    where
        F: Future<Output = Result<Option<T>, Status>>,
    {
        let end = Instant::now() + deadline;
        let mut last = NO_MANAGER.to_string();
        loop {
            let mut managers = self.credentials.managers.borrow().addresses.clone();
            managers.shuffle(&mut rand::rng());
            for address in managers {
                let left = end.saturating_duration_since(Instant::now());
                if left.is_zero() {
                    return Err(ClientError::Unreachable { last });
                }
                let channel = match self.dialer.channel(&address, ANY_MANAGER) {
                    Ok(channel) => channel,
                    Err(error) => {
                        last = error.to_string();
                        continue;
                    }
                };
                match tokio::time::timeout(left, call(channel, within(request.clone(), left))).await {
                    Ok(Ok(Some(answer))) => return Ok(answer),
                    Ok(Ok(None)) => last = format!("{address} does not lead"),
                    Ok(Err(status))
                        if matches!(status.code(), Code::Unavailable | Code::PermissionDenied) =>
                    {
                        last = format!("{address}: {}", described(&status));
                    }
                    Ok(Err(status)) if Instant::now() < end => {
                        last = format!("{address}: {}", described(&status));
                        return Err(ClientError::Unreachable { last });
                    }
                    _ if last == NO_MANAGER => last = format!("{address} did not answer in time"),
                    // The deadline has cut this attempt short, so the attempt before says more.
                    _ => last = format!("{last}; then {address} did not answer in time"),
                }
            }
            if Instant::now() + RETRY >= end {
                return Err(ClientError::Unreachable { last });
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Reserves an address for a plain container; `node_id` is replaced by the certificate's.
    pub async fn create_attachment(&self, request: CreateAttachment) -> Result<Applied, ClientError> {
        let applied = self.call(CALL_TIMEOUT, request, |channel, request| async {
            let reply = ControlClient::new(channel).create_attachment(request).await?;
            Ok(reply.into_inner().applied)
        });
        accepted(applied.await?)
    }

    /// Tells what became of a reservation, or gives it back.
    pub async fn update_attachment(&self, request: UpdateAttachment) -> Result<Applied, ClientError> {
        let applied = self.call(CALL_TIMEOUT, request, |channel, request| async {
            let reply = ControlClient::new(channel).update_attachment(request).await?;
            Ok(reply.into_inner().applied)
        });
        accepted(applied.await?)
    }

    /// Reports this node's part in a move of volumes; `node_id` is replaced by the certificate's. The report may be repeated.
    pub async fn report_move(&self, report: ReportMove) -> Result<(), ClientError> {
        let applied = self.call(CALL_TIMEOUT, report, |channel, request| async {
            let reply = ControlClient::new(channel).report_move(request).await?;
            Ok(reply.into_inner().applied)
        });
        accepted(applied.await?).map(|_| ())
    }

    /// Reports on a backup, a restore or the like; `node_id` is replaced by the certificate's. The report may be repeated.
    pub async fn report_volume_job(&self, report: ReportVolumeJob) -> Result<(), ClientError> {
        let applied = self.call(CALL_TIMEOUT, report, |channel, request| async {
            let reply = ControlClient::new(channel).report_volume_job(request).await?;
            Ok(reply.into_inner().applied)
        });
        accepted(applied.await?).map(|_| ())
    }

    /// Reports this node's volumes; `node_id` is replaced by the certificate's. The report may be repeated.
    pub async fn report_volumes(&self, report: ReportVolumes) -> Result<(), ClientError> {
        let applied = self.call(CALL_TIMEOUT, report, |channel, request| async {
            let reply = ControlClient::new(channel).report_volumes(request).await?;
            Ok(reply.into_inner().applied)
        });
        accepted(applied.await?).map(|_| ())
    }

    /// Reports this node's part in a copy of volumes; `node_id` is replaced by the certificate's. The report may be repeated.
    pub async fn report_replication(&self, report: ReportReplication) -> Result<(), ClientError> {
        let applied = self.call(CALL_TIMEOUT, report, |channel, request| async {
            let reply = ControlClient::new(channel).report_replication(request).await?;
            Ok(reply.into_inner().applied)
        });
        accepted(applied.await?).map(|_| ())
    }

    /// Reports this node's part in a lease; `node_id` is replaced by the certificate's. The report may be repeated.
    pub async fn report_lease(&self, report: ReportLease) -> Result<(), ClientError> {
        let applied = self.call(CALL_TIMEOUT, report, |channel, request| async {
            let reply = ControlClient::new(channel).report_lease(request).await?;
            Ok(reply.into_inner().applied)
        });
        accepted(applied.await?).map(|_| ())
    }

    /// A new certificate for the same node, authorised by the old one, which goes on counting until this one was used to ask for
    /// another. The caller lets it [prove](Self::prove) itself, stores it and publishes it.
    pub async fn renew(&self) -> Result<Identity, ClientError> {
        let (key_pem, csr_pem) = make_request()?;
        let request = RenewRequest { csr_pem };
        let reply = self.call(CALL_TIMEOUT, request, |channel, request| async {
            Ok(Some(CaClient::new(channel).renew(request).await?.into_inner()))
        });
        let reply = reply.await?;
        let identity =
            Identity::from_pem(reply.cert_pem, key_pem, reply.root_pem).ok_or(ClientError::Certificate)?;
        if identity.node_id != self.credentials.identity.borrow().node_id {
            return Err(ClientError::Certificate);
        }
        Ok(identity)
    }

    /// Whether a manager takes a certificate that is not in use yet.
    pub async fn prove(&self, identity: &Identity) -> Result<(), ClientError> {
        let credentials = Credentials {
            identity: watch::Sender::new(identity.clone()).subscribe(),
            own_manager: None,
            ..self.credentials.clone()
        };
        let proving = NodeClient::new(credentials);
        let proven = proving.call(CALL_TIMEOUT, (), |channel, request| async {
            Ok(Some(CaClient::new(channel).verify(request).await?))
        });
        proven.await.map(|_| ())
    }

    /// Sends a log to the manager that ordered it, until the log ends or the manager wants no more. Pieces wait while
    /// its reader is slow.
    pub async fn publish_log(
        &self,
        order: &LogRequest,
        pieces: mpsc::Receiver<LogChunk>,
    ) -> Result<(), ClientError> {
        let unreachable = |last: String| ClientError::Unreachable { last };
        let mut client = LogsClient::new(self.to_manager(&order.address, &order.manager_id)?);
        let publishing = self.in_turn(client.publish(ReceiverStream::new(pieces)));
        let mut answer = tokio::time::timeout(CALL_TIMEOUT, publishing)
            .await
            .map_err(|_| unreachable(format!("{} did not answer in time", order.address)))?
            .map_err(|status| unreachable(format!("{}: {}", order.address, status.message())))?
            .into_inner();
        // The manager says nothing: its stream ends when it has what it wanted.
        while answer
            .message()
            .await
            .map_err(|status| unreachable(format!("{}: {}", order.address, status.message())))?
            .is_some()
        {}
        Ok(())
    }

    /// Opens the connection that a manager ordered.
    pub async fn open_visit(&self, order: &TunnelRequest) -> Result<Line, ClientError> {
        let mut client = ReverseTunnelClient::new(self.to_manager(&order.address, &order.manager_id)?);
        let open = |pieces: ReceiverStream<TunnelChunk>| async move { client.open(pieces).await };
        self.open_line(&order.address, &order.id, open).await
    }

    /// Opens a connection through a manager to the target of a move, whose IP address is `target`. If the target is a manager, it is
    /// asked first, so that the data passes no third node.
    pub async fn open_relay(&self, move_id: &str, target: &str) -> Result<Line, ClientError> {
        let mut managers = self.credentials.managers.borrow().addresses.clone();
        managers.shuffle(&mut rand::rng());
        managers.sort_by_key(|address| {
            !address
                .parse::<SocketAddr>()
                .is_ok_and(|at| at.ip().to_string() == target)
        });
        let mut opened = Err(ClientError::Unreachable {
            last: "no manager is known".to_string(),
        });
        for address in managers {
            let mut client = ReverseTunnelClient::new(self.to_manager(&address, ANY_MANAGER)?);
            let relay = |pieces: ReceiverStream<TunnelChunk>| async move { client.relay(pieces).await };
            opened = self.open_line(&address, move_id, relay).await;
            if opened.is_ok() {
                break;
            }
        }
        opened
    }

    /// Makes a connection of a call to the manager at `address`. `id` goes into the first piece.
    async fn open_line<F>(
        &self,
        address: &str,
        id: &str,
        call: impl FnOnce(ReceiverStream<TunnelChunk>) -> F,
    ) -> Result<Line, ClientError>
    where
        F: Future<Output = Result<tonic::Response<Streaming<TunnelChunk>>, Status>>,
    {
        let first = TunnelChunk {
            id: id.to_string(),
            ..TunnelChunk::default()
        };
        let (sender, pieces) = mpsc::channel(PIECES);
        let failed = |reason: String| ClientError::Unreachable {
            last: format!("{address}: {reason}"),
        };
        sender
            .try_send(first)
            .map_err(|error| failed(error.to_string()))?;
        let opening = self.in_turn(call(ReceiverStream::new(pieces)));
        let answers = tokio::time::timeout(CALL_TIMEOUT, opening)
            .await
            .map_err(|_| failed("no answer in time".to_string()))?
            .map_err(|status| failed(described(&status)))?;
        Ok(line(End::Caller, answers.into_inner(), sender))
    }

    /// Waits until few enough connections are being opened, then opens this one.
    async fn in_turn<T>(&self, open: impl Future<Output = T>) -> T {
        let _turn = self.opening.acquire().await;
        open.await
    }

    /// A connection of its own to one manager.
    fn to_manager(&self, address: &str, manager_id: &str) -> Result<Channel, ClientError> {
        let channel = self.dialer.channel(address, manager_id);
        channel.map_err(|error| ClientError::Unreachable {
            last: error.to_string(),
        })
    }

    /// Tells the managers that this node leaves: it goes down, and a manager is taken out of Raft. Fails if the others would
    /// lose their quorum, or if this node is a copy of another node's disk (`AlreadyExists`).
    pub async fn leave(&self) -> Result<(), ClientError> {
        self.leave_within(CALL_TIMEOUT).await
    }

    /// As [`Self::leave`], and waits that long for a leader.
    pub async fn leave_within(&self, patience: Duration) -> Result<(), ClientError> {
        let reply = self.call(patience, (), |channel, request| async {
            of_leader(MembershipClient::new(channel).leave(request).await)
        });
        granted(reply.await?)
    }

    /// Asks to be made a voter, for as long as a leader says that this manager is catching up. The leader limits that time.
    /// `promoted_at`: the address of a manager that was a worker before, else empty.
    pub(crate) async fn join(&self, promoted_at: &str) -> Result<(), ClientError> {
        loop {
            let manager_address = promoted_at.to_string();
            let request = JoinRequest { manager_address };
            let reply = self.call(MEMBERSHIP_TIMEOUT, request, |channel, request| async {
                of_leader(MembershipClient::new(channel).join(request).await)
            });
            let reply = reply.await?;
            if reply.done {
                return granted(reply);
            }
            tokio::time::sleep(RETRY).await;
        }
    }
}

/// The leader's answer to a join or leave; `None` from other managers. Both requests may be repeated, so a call that broke
/// counts as one that did not arrive.
fn of_leader(
    answer: Result<tonic::Response<MembershipResponse>, Status>,
) -> Result<Option<MembershipResponse>, Status> {
    match answer.map(tonic::Response::into_inner) {
        Ok(reply) => Ok((reply.done || reply.is_catching_up).then_some(reply)),
        Err(status) if status.code() == Code::AlreadyExists => Ok(Some(MembershipResponse {
            done: true,
            refused: Some(Refused {
                code: skep_model::Code::AlreadyExists as i32,
                message: status.message().to_string(),
            }),
            is_catching_up: false,
        })),
        Err(status) => Err(Status::unavailable(described(&status))),
    }
}

fn granted(reply: MembershipResponse) -> Result<(), ClientError> {
    match reply.refused {
        Some(refused) => Err(ClientError::Refused(refused)),
        None => Ok(()),
    }
}

fn accepted(applied: Applied) -> Result<Applied, ClientError> {
    match applied.refused {
        Some(refused) => Err(ClientError::Refused(refused)),
        None => Ok(applied),
    }
}
