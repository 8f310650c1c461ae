//! A node's calls to the managers outside its session, for example to renew its certificate, leave the swarm,
//! or become a manager. Other calls get an address for a standalone container, send a log, or open a
//! connection to a container. Sets the timeouts, and returns the error "no manager responded".

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use skep_model::*;
use skep_orchestrator::volume::named_by_services;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Request, Status, Streaming};

use crate::ca::Identity;
use crate::ca::authority::{AuthorityError, generate_csr};
use crate::rpc::byte_stream::{ByteStream, CHUNK_QUEUE_SIZE, Side, join_streams};
use crate::rpc::channel::{
    ANY_MANAGER, Credentials, Dialer, Relay, Trust, describe_status, request_with_timeout,
};
use crate::rpc::wire::ca_client::CaClient;
use crate::rpc::wire::control_client::ControlClient;
use crate::rpc::wire::logs_client::LogsClient;
use crate::rpc::wire::membership_client::MembershipClient;
use crate::rpc::wire::reverse_tunnel_client::ReverseTunnelClient;
use crate::rpc::wire::{
    ImageList, JoinRequest, LogChunk, LogRequest, MembershipResponse, ProposeResponse, RenewRequest,
    TunnelChunk, TunnelRequest, VolumeNameList,
};

/// Timeout of a call. It equals the time that a manager waits for a new leader.
const CALL_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout of one join request of a new manager. It covers finding the leader and waiting for its response.
const MEMBERSHIP_TIMEOUT: Duration = Duration::from_secs(40);
const RETRY_DELAY: Duration = Duration::from_millis(200);
const NO_MANAGER: &str = "no manager is known";
/// Max number of log and tunnel connections that are being opened at once. A manager aborts handshakes if too
/// many from one address are in progress (`rpc/core/unauthenticated.rs`).
const MAX_CONCURRENT_DIALS: usize = 16;

#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    #[error("no manager responded: {last}")]
    Unreachable { last: String },
    /// The leader's state machine refused the request.
    #[error("{}", .0.message)]
    Refused(Rejection),
    #[error(transparent)]
    Authority(#[from] AuthorityError),
    #[error("the manager's response is not a certificate of this node")]
    Certificate,
}

/// Calls whichever manager responds. A call fails if none responds in time, or if the leader refuses the
/// request.
pub struct NodeClient {
    credentials: Credentials,
    dialer: Dialer,
    dial_permits: Semaphore,
    /// The channels that carry logs, by the manager's address and id. Each closes with its last log.
    log_channels: Mutex<BTreeMap<(String, String), Weak<Channel>>>,
}

impl NodeClient {
    pub fn new(credentials: Credentials) -> NodeClient {
        NodeClient {
            dialer: Dialer::new(Trust::Member(credentials.clone()), Arc::default()),
            credentials,
            dial_permits: Semaphore::new(MAX_CONCURRENT_DIALS),
            log_channels: Mutex::default(),
        }
    }

    /// Calls the managers in random order until one handles the request. Skips a manager that is not the
    /// leader (`None`), is unreachable, or does not know this node yet. Any other failure ends the search,
    /// because the call may have taken effect. If a manager was unreachable, it may be the leader, so a
    /// follower is then asked to relay the call.
    async fn call<Q: Clone, T, F>(
        &self,
        deadline: Duration,
        request: Q,
        call: impl Fn(Channel, Request<Q>) -> F,
    ) -> Result<T, ClientError>
    where
        F: Future<Output = Result<Option<T>, Status>>,
    {
        let expires_at = Instant::now() + deadline;
        let mut last_error = NO_MANAGER.to_string();
        loop {
            let mut managers = self.credentials.shuffled_managers().into_iter();
            let (mut follower, mut was_unreachable) = (None, false);
            loop {
                let (address, is_relay) = match (managers.next(), was_unreachable) {
                    (Some(address), _) => (address, false),
                    (None, true) if let Some(address) = follower.take() => (address, true),
                    (None, _) => break,
                };
                let remaining = expires_at.saturating_duration_since(Instant::now());
                if remaining.is_zero() {
                    return Err(ClientError::Unreachable { last: last_error });
                }
                let dialer = self.dialer.with_relay(is_relay.then(|| Relay {
                    through: address.clone(),
                    leader: ANY_MANAGER.to_string(),
                }));
                let channel = match dialer.channel(&address, ANY_MANAGER) {
                    Ok(channel) => channel,
                    Err(error) => {
                        last_error = error.to_string();
                        continue;
                    }
                };
                let attempt = call(channel, request_with_timeout(request.clone(), remaining));
                match tokio::time::timeout(remaining, attempt).await {
                    Ok(Ok(Some(response))) => return Ok(response),
                    // The errors of the direct calls say more.
                    Ok(Ok(None)) if is_relay => {}
                    Ok(Err(status)) if is_relay && status.code() == Code::Unavailable => {}
                    Ok(Ok(None)) => {
                        last_error = format!("{address} does not lead");
                        follower = Some(address);
                    }
                    Ok(Err(status))
                        if matches!(status.code(), Code::Unavailable | Code::PermissionDenied) =>
                    {
                        last_error = format!("{address}: {}", describe_status(&status));
                        was_unreachable = true;
                    }
                    Ok(Err(status)) if Instant::now() < expires_at => {
                        last_error = format!("{address}: {}", describe_status(&status));
                        return Err(ClientError::Unreachable { last: last_error });
                    }
                    _ if last_error == NO_MANAGER => {
                        last_error = format!("{address} did not respond in time")
                    }
                    // The deadline cut this attempt short. Keep the previous attempt's error in the message,
                    // because it says more than the timeout does.
                    _ => last_error = format!("{last_error}; then {address} did not respond in time"),
                }
            }
            if Instant::now() + RETRY_DELAY >= expires_at {
                return Err(ClientError::Unreachable { last: last_error });
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Makes a call that proposes a change. Fails if the leader's state machine refuses the change.
    async fn propose<Q: Clone, F>(
        &self,
        request: Q,
        call: impl Fn(Channel, Request<Q>) -> F,
    ) -> Result<Applied, ClientError>
    where
        F: Future<Output = Result<tonic::Response<ProposeResponse>, Status>>,
    {
        let applied = self.call(CALL_TIMEOUT, request, |channel, request| {
            let reply = call(channel, request);
            async { Ok(reply.await?.into_inner().applied) }
        });
        let applied: Applied = applied.await?;
        match applied.rejection {
            Some(refused) => Err(ClientError::Refused(refused)),
            None => Ok(applied),
        }
    }

    /// Reserves an address for a standalone container. The manager takes `node_id` from the certificate.
    pub async fn create_attachment(&self, request: CreateAttachment) -> Result<Applied, ClientError> {
        let call = |channel, request| async { ControlClient::new(channel).create_attachment(request).await };
        self.propose(request, call).await
    }

    /// Reports the status of an address reservation, or releases it.
    pub async fn update_attachment(&self, request: UpdateAttachment) -> Result<Applied, ClientError> {
        let call = |channel, request| async { ControlClient::new(channel).update_attachment(request).await };
        self.propose(request, call).await
    }

    /// Reports this node's progress in a volume move. The manager takes `node_id` from the certificate. Safe
    /// to retry.
    pub async fn report_move(&self, report: ReportMove) -> Result<(), ClientError> {
        let call = |channel, request| async { ControlClient::new(channel).report_move(request).await };
        self.propose(report, call).await.map(|_| ())
    }

    /// Reports on a volume job, such as a backup or a restore. The manager takes `node_id` from the
    /// certificate. Safe to retry.
    pub async fn report_volume_job(&self, report: ReportVolumeJob) -> Result<(), ClientError> {
        let call = |channel, request| async { ControlClient::new(channel).report_volume_job(request).await };
        self.propose(report, call).await.map(|_| ())
    }

    /// Reports this node's volumes. The manager takes `node_id` from the certificate. Safe to retry.
    pub async fn report_volumes(&self, report: ReportVolumes) -> Result<(), ClientError> {
        let call = |channel, request| async { ControlClient::new(channel).report_volumes(request).await };
        self.propose(report, call).await.map(|_| ())
    }

    /// Reports this node's status in a volume replication. The manager takes `node_id` from the certificate.
    /// Safe to retry.
    pub async fn report_replication(&self, report: ReportReplication) -> Result<(), ClientError> {
        let call = |channel, request| async { ControlClient::new(channel).report_replication(request).await };
        self.propose(report, call).await.map(|_| ())
    }

    /// Reports this node's status as the holder or a witness of a volume lease. The manager takes `node_id`
    /// from the certificate. Safe to retry.
    pub async fn report_lease(&self, report: ReportLease) -> Result<(), ClientError> {
        let call = |channel, request| async { ControlClient::new(channel).report_lease(request).await };
        self.propose(report, call).await.map(|_| ())
    }

    /// Requests a new certificate for this node, using the old certificate to authenticate. The old
    /// certificate stays valid until the node renews again with the new certificate. The caller should test
    /// the new certificate with [`Self::verify_identity`], then store and publish it.
    pub async fn renew(&self) -> Result<Identity, ClientError> {
        let (key_pem, csr_pem) = generate_csr()?;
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

    /// Checks that a manager accepts a certificate that is not in use yet.
    pub async fn verify_identity(&self, identity: &Identity) -> Result<(), ClientError> {
        let credentials = Credentials {
            identity: watch::Sender::new(identity.clone()).subscribe(),
            local_manager: None,
            ..self.credentials.clone()
        };
        let client = NodeClient::new(credentials);
        let verified = client.call(CALL_TIMEOUT, (), |channel, request| async {
            Ok(Some(CaClient::new(channel).verify(request).await?))
        });
        verified.await.map(|_| ())
    }

    /// Streams a log to the manager that requested it, until the log ends or the manager closes the stream. A
    /// slow reader causes backpressure on the sender.
    pub async fn publish_log(
        &self,
        request: &LogRequest,
        chunks: mpsc::Receiver<LogChunk>,
    ) -> Result<(), ClientError> {
        let unreachable = |last: String| ClientError::Unreachable { last };
        let channel = self.log_channel(request)?;
        let mut client = LogsClient::new(Channel::clone(&channel));
        let publishing = self.with_dial_permit(client.publish(ReceiverStream::new(chunks)));
        let failed = |status: Status| unreachable(format!("{}: {}", request.address, status.message()));
        let mut response = tokio::time::timeout(CALL_TIMEOUT, publishing)
            .await
            .map_err(|_| unreachable(format!("{} did not respond in time", request.address)))?
            .map_err(failed)?
            .into_inner();
        // The manager sends no messages. It closes its stream when it needs no more data.
        while response.message().await.map_err(failed)?.is_some() {}
        Ok(())
    }

    /// A TLS handshake costs more than a short log, and `docker service logs` asks for all tasks at once.
    fn log_channel(&self, request: &LogRequest) -> Result<Arc<Channel>, ClientError> {
        let mut channels = self.log_channels.lock();
        channels.retain(|_, channel| channel.strong_count() > 0);
        let key = (request.address.clone(), request.manager_id.clone());
        if let Some(channel) = channels
            .get(&key)
            .and_then(Weak::upgrade)
            .filter(|_| request.may_share)
        {
            return Ok(channel);
        }
        let channel = Arc::new(self.manager_channel(&request.address, &request.manager_id)?);
        channels.insert(key, Arc::downgrade(&channel));
        Ok(channel)
    }

    /// Opens the reverse tunnel that a manager requested.
    pub async fn open_tunnel(&self, request: &TunnelRequest) -> Result<ByteStream, ClientError> {
        let mut client =
            ReverseTunnelClient::new(self.manager_channel(&request.address, &request.manager_id)?);
        let open = |chunks: ReceiverStream<TunnelChunk>| async move { client.open(chunks).await };
        self.open_stream(&request.address, &request.id, open).await
    }

    /// Opens a connection to the target node of a volume move, relayed by a manager. `target` is that node's
    /// IP address. If the target is itself a manager, it is tried as the relay first, so that the data does
    /// not pass through a third node.
    pub async fn open_relay(&self, move_id: &str, target: &str) -> Result<ByteStream, ClientError> {
        let mut managers = self.credentials.shuffled_managers();
        managers.sort_by_key(|address| {
            !address
                .parse::<SocketAddr>()
                .is_ok_and(|at| at.ip().to_string() == target)
        });
        let mut opened = Err(ClientError::Unreachable {
            last: NO_MANAGER.to_string(),
        });
        for address in managers {
            let mut client = ReverseTunnelClient::new(self.manager_channel(&address, ANY_MANAGER)?);
            let relay = |chunks: ReceiverStream<TunnelChunk>| async move { client.relay(chunks).await };
            opened = self.open_stream(&address, move_id, relay).await;
            if opened.is_ok() {
                break;
            }
        }
        opened
    }

    /// Opens a connection to the API of `source`, on which this node may read one local image.
    pub async fn open_image_relay(
        &self,
        image: &str,
        source: &PeerAssignment,
    ) -> Result<ByteStream, ClientError> {
        self.open_relay(&format!("{image}@{}", source.node_id), &source.underlay)
            .await
    }

    /// Lists the references of the local images that this node must keep.
    pub async fn list_images(&self) -> Result<Vec<String>, ClientError> {
        let response = self.call(CALL_TIMEOUT, (), |channel, request| async {
            Ok(Some(ControlClient::new(channel).list_images(request).await?))
        });
        Ok(response.await?.into_inner().references)
    }

    /// Lists the images of these repositories that this node must keep.
    pub async fn list_needed_images(&self, repositories: Vec<String>) -> Result<Vec<String>, ClientError> {
        let request = ImageList { names: repositories };
        let response = self.call(CALL_TIMEOUT, request, |channel, request| async {
            Ok(Some(
                ControlClient::new(channel).list_needed_images(request).await?,
            ))
        });
        Ok(response.await?.into_inner().names)
    }

    /// Returns those of this node's volumes in `names` that a service names.
    pub async fn filter_service_volumes(&self, names: &[String]) -> Result<Vec<String>, ClientError> {
        let mut named = Vec::new();
        for names in names.chunks(named_by_services::MAX_NAMES) {
            let request = VolumeNameList {
                names: names.to_vec(),
            };
            let response = self.call(CALL_TIMEOUT, request, |channel, request| async {
                Ok(Some(
                    ControlClient::new(channel)
                        .filter_service_volumes(request)
                        .await?,
                ))
            });
            named.extend(response.await?.into_inner().names);
        }
        Ok(named)
    }

    /// Starts a streaming call to the manager at `address`, and wraps it as a byte stream. `id` is sent in
    /// the first chunk.
    async fn open_stream<F>(
        &self,
        address: &str,
        id: &str,
        call: impl FnOnce(ReceiverStream<TunnelChunk>) -> F,
    ) -> Result<ByteStream, ClientError>
    where
        F: Future<Output = Result<tonic::Response<Streaming<TunnelChunk>>, Status>>,
    {
        let first = TunnelChunk {
            id: id.to_string(),
            ..TunnelChunk::default()
        };
        let (sender, chunks) = mpsc::channel(CHUNK_QUEUE_SIZE);
        let failed = |reason: String| ClientError::Unreachable {
            last: format!("{address}: {reason}"),
        };
        sender
            .try_send(first)
            .map_err(|error| failed(error.to_string()))?;
        let opening = self.with_dial_permit(call(ReceiverStream::new(chunks)));
        let responses = tokio::time::timeout(CALL_TIMEOUT, opening)
            .await
            .map_err(|_| failed("no response in time".to_string()))?
            .map_err(|status| failed(describe_status(&status)))?;
        Ok(join_streams(Side::Client, responses.into_inner(), sender))
    }

    /// Opens a connection once fewer than [`MAX_CONCURRENT_DIALS`] others are being opened.
    async fn with_dial_permit<T>(&self, open: impl Future<Output = T>) -> T {
        let _permit = self.dial_permits.acquire().await;
        open.await
    }

    /// Returns a dedicated channel to one manager. If only that manager will do, the others may relay it.
    fn manager_channel(&self, address: &str, manager_id: &str) -> Result<Channel, ClientError> {
        let mut relays = self.credentials.shuffled_managers();
        relays.retain(|relay| relay != address && manager_id != ANY_MANAGER);
        let channel = self.dialer.with_fallback(relays).channel(address, manager_id);
        channel.map_err(|error| ClientError::Unreachable {
            last: error.to_string(),
        })
    }

    /// Notifies the managers that this node is leaving. The node is marked as down, and a manager is removed
    /// from Raft. Fails if the others would lose their quorum, or if this node runs on a clone of another
    /// node's disk (`AlreadyExists`).
    pub async fn leave(&self) -> Result<(), ClientError> {
        self.leave_within(CALL_TIMEOUT).await
    }

    /// Like [`Self::leave`], with a custom timeout for finding a leader.
    pub async fn leave_within(&self, timeout: Duration) -> Result<(), ClientError> {
        let reply = self.call(timeout, (), |channel, request| async {
            leader_response(MembershipClient::new(channel).leave(request).await)
        });
        membership_result(reply.await?)
    }

    /// Asks the leader to make this manager a voter. Repeats the request while this manager is catching up;
    /// the leader limits how long that may take. `promoted_at` is this manager's address if it was promoted
    /// from a worker, and empty otherwise.
    pub(crate) async fn join(&self, promoted_at: &str) -> Result<(), ClientError> {
        loop {
            let manager_address = promoted_at.to_string();
            let request = JoinRequest { manager_address };
            let reply = self.call(MEMBERSHIP_TIMEOUT, request, |channel, request| async {
                leader_response(MembershipClient::new(channel).join(request).await)
            });
            let reply = reply.await?;
            if reply.done {
                return membership_result(reply);
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}

/// Returns the leader's response to a join or leave, or `None` if a non-leader responded. Both requests are
/// safe to retry, so a failed call is treated as if it had never arrived.
fn leader_response(
    response: Result<tonic::Response<MembershipResponse>, Status>,
) -> Result<Option<MembershipResponse>, Status> {
    match response.map(tonic::Response::into_inner) {
        Ok(reply) => Ok((reply.done || reply.is_catching_up).then_some(reply)),
        Err(status) if status.code() == Code::AlreadyExists => Ok(Some(MembershipResponse {
            done: true,
            refused: Some(Rejection {
                code: skep_model::Code::AlreadyExists.into(),
                message: status.message().to_string(),
            }),
            is_catching_up: false,
        })),
        Err(status) => Err(Status::unavailable(describe_status(&status))),
    }
}

fn membership_result(reply: MembershipResponse) -> Result<(), ClientError> {
    match reply.refused {
        Some(refused) => Err(ClientError::Refused(refused)),
        None => Ok(()),
    }
}
