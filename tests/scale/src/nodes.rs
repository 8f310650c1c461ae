//! A process with many light nodes. Each node has its own certificate and its own connection, and uses the
//! agent's session client. A node decodes all its assignments, acknowledges them, and reports each task in
//! its desired state at once. It stores no assignments.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use parking_lot::Mutex;
use prost::Message;
use serde::{Deserialize, Serialize};
use skep_manager::*;
use skep_model::feature_level;
use skep_model::*;
use tokio::sync::watch;

use crate::child::Parent;

pub const ROLE: &str = "nodes";
/// The label of a container that says when its service was created or updated, in nanoseconds since 1970.
pub const REQUESTED_AT_LABEL: &str = "asked-at";
/// The pause between the starts of two nodes.
const STAGGER: Duration = Duration::from_millis(4);

/// The credentials that a node has after its join.
#[derive(Clone, Serialize, Deserialize)]
pub struct NodeCredentials {
    pub number: u32,
    pub cert_pem: String,
    pub key_pem: String,
    pub root_pem: String,
}

/// The first request. Each later request is `null`. Each response is a [`NodeStats`].
#[derive(Serialize, Deserialize)]
pub struct Start {
    pub managers: Vec<String>,
    pub nodes: Vec<NodeCredentials>,
}

/// What the nodes have received since the last response.
#[derive(Default, Serialize, Deserialize)]
pub struct NodeStats {
    /// The number of sessions that have received their complete assignments.
    pub complete_sets: u64,
    /// The encoded size of all assignments, without TLS and HTTP/2.
    pub bytes: u64,
    /// For each new task: the milliseconds from the request to the API until the task reached its node.
    pub delays_ms: Vec<f64>,
}

pub async fn run() -> Result<()> {
    let mut parent = Parent::listen();
    let start: Start = parent.next_request().await?.context("the parent has ended")?;
    let tally = Arc::new(Mutex::new(NodeStats::default()));
    let managers = watch::Sender::new(Managers::from(start.managers));
    for (turn, papers) in (0..).zip(start.nodes) {
        let identity = Identity::from_pem(papers.cert_pem, papers.key_pem, papers.root_pem);
        let config = SessionConfig {
            credentials: Credentials {
                identity: watch::channel(identity.context("this is not a node certificate")?).1,
                local_manager: None,
                managers: managers.subscribe(),
                clock: Clock::default(),
            },
            status: node_status(papers.number),
        };
        let tally = tally.clone();
        tokio::spawn(async move {
            tokio::time::sleep(STAGGER * turn).await;
            work(start_session(config), tally).await;
        });
    }
    loop {
        let taken = std::mem::take(&mut *tally.lock());
        parent.respond(&taken)?;
        if parent.next_request::<()>().await?.is_none() {
            return Ok(());
        }
    }
}

/// Returns the status of the node with this number. Its address is reserved for benchmarks (RFC 2544).
pub fn node_status(number: u32) -> NodeStatus {
    let address = Ipv4Addr::from(u32::from(Ipv4Addr::new(198, 18, 0, 1)) + number).to_string();
    let description = NodeDescription {
        hostname: format!("node{number}"),
        nano_cpus: 16_000_000_000,
        memory: 64 << 30,
        engine_version: "28.5.1".to_string(),
        // The MTU stays 0, which tells a real node not to test its VXLAN path to this node.
        local_networks: vec!["198.18.0.0/15".to_string(), "172.17.0.0/16".to_string()],
        ..NodeDescription::default()
    };
    NodeStatus {
        description: Some(description),
        data_path_address: address.clone(),
        address,
        newest_level: feature_level::LATEST,
        ..NodeStatus::default()
    }
}

/// Plays one node for as long as its session client runs.
pub async fn work(mut client: SessionHandle, tally: Arc<Mutex<NodeStats>>) {
    let mut known = BTreeSet::new();
    while let Some(event) = client.events.recv().await {
        let SessionEvent::Assignments(set) = event else {
            continue;
        };
        let tasks = &set.changes.put.tasks;
        let now = Clock::default().now();
        {
            let mut tally = tally.lock();
            tally.complete_sets += u64::from(set.kind() == AssignmentsKind::Complete);
            tally.bytes += set.encoded_len() as u64;
            let new = tasks.values().filter(|task| known.insert(task.id.clone()));
            let requested_at =
                new.filter_map(|task| task.spec.container.labels.get(REQUESTED_AT_LABEL)?.parse().ok());
            tally
                .delays_ms
                .extend(requested_at.map(|at: Timestamp| (now - at) as f64 / 1e6));
        }
        for id in set.changes.removed.tasks.keys() {
            known.remove(id);
        }
        let reports: Vec<TaskReport> = tasks.values().filter_map(|task| report(task, now)).collect();
        let reports = (!reports.is_empty()).then_some(NodeMessage::Report(reports));
        for message in reports.into_iter().chain([NodeMessage::Applied(set.results_in)]) {
            if client.sender.send(message).await.is_err() {
                return;
            }
        }
    }
}

/// The state that the task reaches, if the managers do not know that state yet.
fn report(task: &TaskAssignment, now: Timestamp) -> Option<TaskReport> {
    let state: OpenEnum<TaskState> = match task.should_stop() {
        true if task.released => TaskState::Shutdown.into(),
        true => return None,
        false => task.desired_state,
    };
    let container = ContainerStatus {
        container_id: format!("{:0<64}", task.id),
        ..ContainerStatus::default()
    };
    (state > task.observed_state).then(|| TaskReport {
        task_id: task.id.clone(),
        status: TaskStatus {
            state,
            timestamp: now,
            container: Some(container),
            ..TaskStatus::default()
        },
    })
}
