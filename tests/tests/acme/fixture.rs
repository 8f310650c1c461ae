//! The test set-up: a manager in this process, an ACME server, and a simulated node that receives the
//! gateway's assignments.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use skep_acme::core::status::certificates;
use skep_acme::run;
use skep_manager::{
    Clock, Credentials, InitParams, Manager, NodeMessage, NodeStatus, RunningManager, SessionConfig,
    SessionEvent, init, start_session,
};
use skep_model::api::certificates::CertificateRow;
use skep_model::desired_state::DesiredState;
use skep_model::feature_level;
use skep_model::gateway::IMAGE;
use skep_model::*;
use skep_orchestrator::state::ClusterState;
use skep_tests::AcmeServer;
use skep_tests::acme::AcmeEndpoints;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::challenge_server::{ChallengeResponses, serve_http, serve_tls};

const TIMEOUT: Duration = Duration::from_secs(60);
const HTTP: u16 = 5002;
const HTTPS: u16 = 5001;

pub struct Fixture {
    pub clock: Clock,
    acme: Option<AcmeServer>,
    manager: watch::Sender<Option<Arc<Manager>>>,
    desired: watch::Receiver<DesiredState>,
    held: watch::Sender<bool>,
    http: JoinHandle<()>,
    leader: JoinHandle<()>,
    _running: RunningManager,
    _dir: tempfile::TempDir,
}

impl Fixture {
    /// `number` must be different for each test.
    pub async fn start(number: u8) -> Fixture {
        Self::start_with(Ipv4Addr::new(127, 0, 51, number), None).await
    }

    /// Starts with BIND as the DNS server. `wildcards` is the gateway's setting of that name.
    pub async fn start_with_bind(address: Ipv4Addr, wildcards: &str) -> Fixture {
        Self::start_with(address, Some(wildcards)).await
    }

    async fn start_with(address: Ipv4Addr, wildcards: Option<&str>) -> Fixture {
        let endpoints = AcmeEndpoints {
            address,
            names_lead_to: address,
            http: HTTP,
            https: HTTPS,
        };
        let acme = match wildcards {
            Some(_) => AcmeServer::start_with_bind(endpoints, |program| Command::new(program)).unwrap(),
            None => AcmeServer::start(endpoints, |program| Command::new(program)).unwrap(),
        };
        let dir = tempfile::tempdir().unwrap();
        let listen = TcpListener::bind((address, 0)).unwrap().local_addr().unwrap();
        let (running, identity) = init(dir.path(), listen, &listen.to_string(), params(listen))
            .await
            .unwrap();
        let (desired_tx, desired_rx) = watch::channel(DesiredState::default());
        let held = watch::Sender::new(false);
        let credentials = Credentials {
            identity: watch::channel(identity.clone()).1,
            local_manager: None,
            managers: watch::channel(Managers {
                addresses: vec![listen.to_string()],
                ..Managers::default()
            })
            .1,
            clock: Clock::default(),
        };
        tokio::spawn(node(credentials, listen, desired_tx, held.subscribe()));
        let responses = ChallengeResponses::new(desired_rx.clone());
        let http = tokio::spawn(serve_http((address, HTTP).into(), responses.clone()));
        tokio::spawn(serve_tls((address, HTTPS).into(), responses));
        let manager = watch::Sender::new(Some(Arc::new(running.manager.clone())));
        let clock = Clock::default();
        let roots = acme.roots().to_string();
        let url = acme.url();
        let fixture = Fixture {
            leader: tokio::spawn(run(manager.subscribe(), clock.clone())),
            clock,
            acme: Some(acme),
            manager,
            desired: desired_rx,
            held,
            http,
            _running: running,
            _dir: dir,
        };
        fixture
            .payload(SecretOrConfigKind::Config, "roots", &roots, &[])
            .await;
        fixture
            .service(
                "gate",
                IMAGE,
                &[
                    ("skep.gateway.acme", &url),
                    ("skep.gateway.acme-ca", "roots"),
                    ("skep.gateway.wildcards", wildcards.unwrap_or_default()),
                ],
            )
            .await;
        fixture
    }

    async fn propose(&self, change: Change) {
        let manager = self.manager.borrow().clone().unwrap();
        manager.propose(change).await.unwrap();
    }

    async fn payload(&self, kind: SecretOrConfigKind, name: &str, data: &str, labels: &[(&str, &str)]) {
        let spec = SecretOrConfigSpec {
            name: name.to_string(),
            data: data.to_string().into(),
            labels: owned(labels),
            templating: None,
        };
        let kind = kind.into();
        let id = name.to_string();
        self.propose(Change::CreateSecretOrConfig(CreateSecretOrConfig {
            kind,
            id: id.into(),
            spec,
        }))
        .await;
    }

    pub async fn secret(&self, name: &str, data: &str, labels: &[(&str, &str)]) {
        self.payload(SecretOrConfigKind::Secret, name, data, labels).await;
    }

    async fn service(&self, name: &str, image: &str, labels: &[(&str, &str)]) {
        let mut spec = ServiceSpec {
            name: name.to_string(),
            labels: owned(labels),
            mode: Some(ServiceMode::Global(GlobalMode::default())),
            ..ServiceSpec::default()
        };
        spec.task.container.image = image.to_string();
        if image == IMAGE {
            let port = |published_port, target_port| PortConfig {
                published_port,
                target_port,
                ..PortConfig::default()
            };
            spec.endpoint = Some(EndpointSpec {
                ports: vec![port(80, 8080), port(443, 8443)],
                ..EndpointSpec::default()
            });
        }
        self.propose(Change::CreateService(CreateService {
            id: name.into(),
            spec,
        }))
        .await;
    }

    /// Makes a service with a route.
    pub async fn serve(&self, name: &str, labels: &[(&str, &str)]) {
        let labels = [&[("traefik.enable", "true")], labels].concat();
        self.service(name, "web", &labels).await;
    }

    /// Sets whether the node withholds its acknowledgements of changes.
    pub fn hold(&self, hold: bool) {
        self.held.send_replace(hold);
    }

    /// Replaces the leader. The new leader has none of the old one's in-memory state.
    pub fn change_leader(&mut self) {
        self.leader.abort();
        self.leader = tokio::spawn(run(self.manager.subscribe(), self.clock.clone()));
    }

    pub fn server(&self) -> &AcmeServer {
        self.acme.as_ref().unwrap()
    }

    pub async fn switch_gateway_off(&self) {
        let id = "gate".to_string();
        self.propose(Change::RemoveService(RemoveService { id: id.into() }))
            .await;
    }

    pub async fn set_email(&self, address: &str) {
        let gateway = self.state().services["gate"].clone();
        let mut spec = gateway.spec.clone();
        spec.labels
            .insert("skep.gateway.email".to_string(), address.to_string());
        self.propose(Change::UpdateService(UpdateService {
            id: gateway.id.clone(),
            version: gateway.meta.version,
            spec,
            ..UpdateService::default()
        }))
        .await;
    }

    pub fn stop_server(&mut self) {
        self.acme = None;
    }

    pub fn close_http(&self) {
        self.http.abort();
    }

    pub fn state(&self) -> Arc<ClusterState> {
        let manager = self.manager.borrow().clone().unwrap();
        manager.state().borrow().clone()
    }

    /// As in `skep gateway certificate ls`.
    pub fn rows(&self, state: &ClusterState) -> Vec<CertificateRow> {
        certificates(state, self.clock.now_s()).certificates
    }

    pub async fn until(&self, what: &str, condition: impl Fn(&ClusterState) -> bool) {
        let manager = self.manager.borrow().clone().unwrap();
        let mut state = manager.state();
        let reached = timeout(TIMEOUT, state.wait_for(|state| condition(state))).await;
        if reached.is_err() {
            panic!(
                "not in time: {what}. {:#?}\n{}",
                self.rows(&self.state()),
                self.log()
            );
        }
    }

    /// Waits until the gateway has `count` certificates, and returns their names.
    pub async fn certificates(&self, count: usize) -> Vec<String> {
        let mut desired_rx = self.desired.clone();
        let has_all = |desired: &DesiredState| desired.assignments.certificates.len() == count;
        let Ok(desired) = timeout(TIMEOUT, desired_rx.wait_for(has_all)).await else {
            panic!(
                "no {count} certificates: {:#?}\n{}",
                self.rows(&self.state()),
                self.log()
            );
        };
        let items = desired.unwrap().assignments.clone();
        let by_name: BTreeMap<_, _> = items
            .certificates
            .values()
            .map(|item| (item.name.clone(), item.pem.clone()))
            .collect();
        by_name
            .into_values()
            .map(|pem| String::from_utf8(pem.to_vec()).unwrap())
            .collect()
    }

    pub fn log(&self) -> String {
        self.acme.as_ref().map(AcmeServer::log).unwrap_or_default()
    }

    /// How many orders the server got.
    pub fn orders(&self) -> usize {
        self.log().matches("Added order").count()
    }
}

fn owned(labels: &[(&str, &str)]) -> Labels {
    let labels = labels
        .iter()
        .map(|(name, value)| (name.to_string(), value.to_string()));
    labels.collect()
}

fn params(listen: SocketAddr) -> InitParams {
    InitParams {
        spec: ClusterSpec::default(),
        default_address_pools: Vec::new(),
        subnet_size: 0,
        data_path_port: 0,
        address: listen.ip().to_string(),
        data_path_address: String::new(),
        description: NodeDescription::default(),
        availability: Availability::Active,
        newest_level: feature_level::LATEST,
        clock: Clock::default(),
    }
}

/// Reports the node's new tasks as running.
fn running(desired: &DesiredState) -> Vec<TaskReport> {
    let state = TaskState::Running;
    let new = desired
        .assignments
        .tasks
        .values()
        .filter(|task| task.observed_state < state);
    let report = |task: &TaskAssignment| TaskReport {
        task_id: task.id.clone(),
        status: TaskStatus {
            state: state.into(),
            ..TaskStatus::default()
        },
    };
    new.map(report).collect()
}

/// The simulated node. It receives assignments, and acknowledges them unless it is held.
async fn node(
    credentials: Credentials,
    listen: SocketAddr,
    desired_tx: watch::Sender<DesiredState>,
    mut held: watch::Receiver<bool>,
) {
    let hello = NodeStatus {
        description: Some(NodeDescription::default()),
        address: listen.ip().to_string(),
        newest_level: feature_level::LATEST,
        ..NodeStatus::default()
    };
    let mut handle = start_session(SessionConfig {
        credentials,
        status: hello,
    });
    loop {
        tokio::select! {
            event = handle.events.recv() => match event {
                Some(SessionEvent::Assignments(message)) => {
                    let desired = desired_tx.borrow().apply(&message).unwrap();
                    let reports = running(&desired);
                    desired_tx.send_replace(desired);
                    if !reports.is_empty() {
                        handle.sender.send(NodeMessage::Report(reports)).await.unwrap();
                    }
                }
                Some(_) => continue,
                None => return,
            },
            changed = held.changed() => if changed.is_err() { return },
        }
        if !*held.borrow_and_update() {
            let index = desired_tx.borrow().index;
            handle.sender.send(NodeMessage::Applied(index)).await.unwrap();
        }
    }
}
