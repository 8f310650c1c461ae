//! Tests access control. Every kind of caller tries every RPC method of the managers.

use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::*;
use crate::rpc::channel::{ANY_MANAGER, Dialer, Trust, request_with_timeout};
use crate::rpc::client::NodeClient;
use crate::rpc::tls;
use crate::server::METHODS;

const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Columns of [`SERVED`].
const CALLERS: [&str; 12] = [
    "nobody",
    "a node of another swarm",
    "a node that never was",
    "a worker",
    "a worker that asked for a manager's certificate",
    "a manager",
    "a demoted manager with its old certificate",
    "a removed manager with its old certificate",
    "a manager that left",
    "a manager that was left behind",
    "a manager whose last certificate has ended",
    "a worker with an ended certificate that was replaced",
];

/// `+` means that the caller is served, and `-` that it is denied. A method without a row fails the test.
/// Methods that change the swarm come last.
const SERVED: &[(&str, &str)] = &[
    ("Raft/Append", "-----+----+-"),
    ("Raft/Vote", "-----+----+-"),
    ("Raft/InstallSnapshot", "-----+----+-"),
    ("Raft/GetStatus", "-----+----+-"),
    ("Raft/Probe", "-----+----+-"),
    ("Raft/Discover", "-----+----+-"),
    ("Raft/Heartbeat", "-----+----+-"),
    ("Raft/TransferLeader", "-----+----+-"),
    ("Control/Propose", "-----+----+-"),
    ("Control/ReadIndex", "-----+----+-"),
    ("Control/Health", "-----+----+-"),
    ("Control/Audit", "-----+----+-"),
    ("Control/CreateAttachment", "---++++--++-"),
    ("Control/UpdateAttachment", "---++++--++-"),
    ("Control/ReportMove", "---++++--++-"),
    ("Control/ReportVolumeJob", "---++++--++-"),
    ("Control/ReportVolumes", "---++++--++-"),
    ("Control/ReportReplication", "---++++--++-"),
    ("Control/ReportLease", "---++++--++-"),
    ("Control/ListImages", "---++++--++-"),
    ("Control/ListNeededImages", "---++++--++-"),
    ("Control/FilterServiceVolumes", "---++++--++-"),
    ("Ca/GetRoot", "+--++++-+++-"),
    ("Ca/Issue", "+--++++-+++-"),
    ("Ca/Renew", "---++++--++-"),
    ("Ca/Verify", "---++++--++-"),
    ("Logs/Forward", "-----+----+-"),
    ("Logs/Publish", "---++++--++-"),
    ("ReverseTunnel/Forward", "-----+----+-"),
    ("ReverseTunnel/Open", "---++++--++-"),
    ("ReverseTunnel/Relay", "---++++--++-"),
    ("Dispatcher/Session", "---++++--++-"),
    ("Dispatcher/GetLeader", "---++++--++-"),
    ("Membership/Join", "-----+----+-"),
    ("Membership/Leave", "---++++-+++-"),
];

/// Calls a method with an empty message, and returns the manager's status.
async fn call(channel: &Channel, path: &'static str) -> Result<(), Status> {
    let mut client = tonic::client::Grpc::new(channel.clone());
    let codec = tonic_prost::ProstCodec::<(), ()>::default();
    let request = request_with_timeout(tokio_stream::iter([()]), CALL_TIMEOUT);
    client
        .ready()
        .await
        .map_err(|error| Status::unavailable(error.to_string()))?;
    let response = client.streaming(request, PathAndQuery::from_static(path), codec);
    response.await.map(|_| ())
}

fn is_denied(outcome: &Result<(), Status>) -> bool {
    // A caller with an invalid certificate gets no connection at all.
    let denials = [
        Code::Unauthenticated,
        Code::PermissionDenied,
        Code::Unavailable,
        Code::Cancelled,
        Code::Unknown,
    ];
    outcome
        .as_ref()
        .is_err_and(|status| denials.contains(&status.code()))
}

fn channel_as(trust: Trust, node: &Node) -> Channel {
    Dialer::new(trust, Arc::new(Gate::default()))
        .channel(&node.listen.to_string(), ANY_MANAGER)
        .unwrap()
}

fn member(identity: &Identity) -> Trust {
    Trust::Member(credentials(identity, Vec::new()))
}

/// Returns an identity that was signed `days` ago. Certificates are valid for 90 days.
fn signed(authority: &Authority, subject: &Subject, root_pem: &str, days: i64) -> Identity {
    let (key, csr) = generate_csr().unwrap();
    let request = SigningRequest::from_pem(&csr).unwrap();
    let then = Clock::default().now_s() - days * 86_400;
    let cert = authority
        .sign(
            &request,
            subject,
            then,
            crate::ca::authority::DEFAULT_NODE_CERT_LIFETIME,
        )
        .unwrap();
    Identity::from_pem(cert, key, root_pem.to_string()).unwrap()
}

impl Node {
    fn authority(&self) -> Authority {
        let cluster = self.cluster();
        Authority {
            root_pem: cluster.root_ca_cert.clone(),
            root_key_pem: cluster.root_ca_key.clone(),
        }
    }

    pub(super) async fn join_worker(&self) -> Identity {
        let (_, _, joined) = self.join_as(&self.cluster().worker_token).await;
        joined.unwrap().identity
    }

    /// Returns a demoted manager, whose certificate still says that it is a manager.
    pub(super) async fn join_and_demote(&self) -> Identity {
        let node = self.join_manager().await;
        let identity = node.running.identity.clone();
        self.demote(&identity.node_id).await;
        node.running.stop().await;
        identity
    }

    pub(super) async fn demote(&self, node_id: &str) {
        // Other writers update the node's record, too.
        while let Err(error) = self.set_role(node_id, Role::Worker).await {
            assert_eq!(error.to_string(), "update out of sequence");
        }
        until("it is not a manager", || self.record(node_id).raft_id == 0).await;
    }

    pub(super) async fn remove(&self, node_id: &str) {
        let remove = RemoveNode {
            id: node_id.into(),
            force: true,
        };
        let removed = self.running.manager.propose(Change::RemoveNode(remove)).await;
        removed.unwrap();
    }

    /// Simulates a node that has been off since its last certificate expired.
    async fn last_certificate_ends(&self, identity: &Identity) -> Identity {
        let names = identity.claims().unwrap();
        let ended = signed(&self.authority(), &names.subject, &identity.root_pem, 100);
        let report = ReportNode {
            id: identity.node_id.clone(),
            renewed: Some(RenewedKeys {
                key: ended.claims().unwrap().key,
                previous_key: names.key,
            }),
            ..Default::default()
        };
        let reported = self.running.manager.propose(Change::ReportNode(report)).await;
        reported.unwrap();
        ended
    }

    async fn restart_alone(self) -> Node {
        let directory = self.directory;
        let listen = self.listen;
        let identity = self.running.identity.clone();
        self.running.stop().await;
        let running = force_new_cluster(
            directory.path(),
            &identity,
            None,
            None,
            None,
            0,
            feature_level::LATEST,
        )
        .await
        .unwrap();
        Node {
            directory,
            listen,
            running,
        }
    }
}

/// Returns two managers, and the identities of all [`CALLERS`] except the first, in order.
async fn all_callers() -> (Node, Node, Vec<Identity>) {
    let one = first_manager().await;
    let behind = one.join_manager().await;
    let left_behind = behind.running.identity.clone();
    behind.running.stop().await;
    let one = one.restart_alone().await;

    let worker = one.join_worker().await;
    let another_root = Authority::generate().unwrap();
    let subject = worker.claims().unwrap().subject;
    let foreign = signed(&another_root, &subject, &worker.root_pem, 0);
    let unknown_subject = Subject {
        node_id: object_id(rand::random()).into(),
        ..subject.clone()
    };
    let unknown = signed(&one.authority(), &unknown_subject, &worker.root_pem, 0);
    let escalating = forged(&one, &one.join_worker().await).await;
    let manager = one.join_manager().await;
    let demoted = one.join_and_demote().await;
    let removed = one.join_and_demote().await;
    one.remove(&removed.node_id).await;
    let leaver = one.join_manager().await;
    let left = leaver.running.identity.clone();
    one.client_of(&left).leave().await.unwrap();
    leaver.running.stop().await;
    until("it is out", || {
        one.running.group().membership().voter_ids().count() == 2
    })
    .await;
    let of_manager = manager.running.identity.clone();
    let ended = one.last_certificate_ends(&of_manager).await;
    let subject = one.join_worker().await.claims().unwrap().subject;
    let replaced = signed(&one.authority(), &subject, &worker.root_pem, 100);
    let callers = vec![
        foreign,
        unknown,
        worker,
        escalating,
        of_manager,
        demoted,
        removed,
        left,
        left_behind,
        ended,
        replaced,
    ];
    (one, manager, callers)
}

/// Renews the certificate with a request that asks for a manager's names.
async fn forged(node: &Node, identity: &Identity) -> Identity {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let mut params = rcgen::CertificateParams::new(vec!["swarm-manager".to_string()]).unwrap();
    let name = &mut params.distinguished_name;
    name.push(rcgen::DnType::OrganizationalUnitName, "swarm-manager");
    name.push(rcgen::DnType::CustomDnType(vec![2, 5, 4, 5]), "9.9.1.9");
    let csr_pem = params.serialize_request(&key).unwrap().pem().unwrap();
    let mut client = crate::rpc::wire::ca_client::CaClient::new(channel_as(member(identity), node));
    let request = request_with_timeout(crate::rpc::wire::RenewRequest { csr_pem }, CALL_TIMEOUT);
    let reply = client.renew(request).await.unwrap().into_inner();
    let identity = Identity::from_pem(reply.cert_pem, key.serialize_pem(), reply.root_pem).unwrap();
    assert_eq!(identity.role, Role::Worker);
    identity
}

#[skep_sim_kernel::test]
async fn every_method_enforces_its_access_policy() {
    let unlisted = METHODS.iter().find(|(path, _)| {
        let is_row = |(name, _): &&(&str, &str)| path.ends_with(&format!(".{name}"));
        SERVED.iter().find(is_row).is_none()
    });
    assert_eq!(unlisted.map(|(path, _)| path), None, "a method without a row");
    assert_eq!(SERVED.len(), METHODS.len());

    let (node, manager, identities) = all_callers().await;
    let nobody = tls::pinned_config(&node.running.identity.root_pem).unwrap();
    let nobody = Trust::Pinned(Arc::new(nobody), Clock::default());
    let mut callers = vec![channel_as(nobody, &node)];
    callers.extend(
        identities
            .iter()
            .map(|identity| channel_as(member(identity), &node)),
    );
    assert_eq!(callers.len(), CALLERS.len());
    for (name, served) in SERVED {
        let (path, _) = METHODS
            .iter()
            .find(|(path, _)| path.ends_with(&format!(".{name}")))
            .unwrap();
        for ((who, channel), mark) in CALLERS.iter().zip(&callers).zip(served.chars()) {
            let outcome = call(channel, path).await;
            assert_eq!(is_denied(&outcome), mark == '-', "{name} by {who}: {outcome:?}");
        }
    }
    stop_all([node, manager]).await;
}

#[skep_sim_kernel::test]
async fn removed_node_loses_session_and_cannot_reconnect() {
    let node = first_manager().await;
    let worker = node.join_worker().await;
    let mut handle = open_session(&worker, vec![node.listen.to_string()]);
    assert_eq!(
        next_assignments(&mut handle).await.kind(),
        AssignmentsKind::Complete
    );
    node.remove(&worker.node_id).await;
    while !matches!(next(&mut handle).await, SessionEvent::Disconnected { .. }) {}
    let SessionEvent::Disconnected { reason, removal } = next(&mut handle).await else {
        panic!("it has another session");
    };
    assert!(
        removal == Some(crate::Removal::Recorded) && reason.contains("removed from the swarm"),
        "{reason}"
    );
    stop_all([node]).await;
}

/// The former manager listens at an address that nodes still have in their list.
#[skep_sim_kernel::test]
async fn former_manager_is_not_trusted_as_manager() {
    let one = first_manager().await;
    let former = one.join_manager().await;
    let worker = one.join_worker().await;
    let node_id = former.running.identity.node_id.clone();
    let at_former = |roster| {
        let managers = Managers {
            addresses: vec![former.listen.to_string()],
            roster,
        };
        let managers = watch::Sender::new(managers).subscribe();
        NodeClient::new(Credentials {
            managers,
            ..credentials(&worker, Vec::new())
        })
    };
    let roster = || skep_orchestrator::authorization::roster(&one.running.manager.state().borrow());
    at_former(roster()).verify_identity(&worker).await.unwrap();
    one.demote(&node_id).await;
    let error = at_former(roster())
        .verify_identity(&worker)
        .await
        .unwrap_err()
        .to_string();
    assert!(error.contains("no longer one"), "{error}");
    stop_all([one, former]).await;
}
