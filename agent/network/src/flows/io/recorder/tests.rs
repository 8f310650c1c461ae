//! Tests the recorder's loop with a paused clock, and with a channel in place of the kernel.

use skep_model::{EndpointAssignment, FLOW_RETENTION, NetworkAssignment};
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use super::*;
use crate::core::endpoint::ConnectedEndpoint;

const VNI: u32 = 4097;

impl KindSource for std::sync::mpsc::Receiver<FlowSample> {
    fn begin_period(&mut self) -> Result<(), DatapathError> {
        Ok(())
    }

    fn take(&mut self) -> Result<Vec<FlowSample>, DatapathError> {
        Ok(self.try_iter().collect())
    }
}

struct Agent {
    kernel: std::sync::mpsc::Sender<FlowSample>,
    desired: watch::Sender<DesiredNetworkState>,
    dns_events: broadcast::Sender<DnsEvent>,
    handle: RecorderHandle,
    _task: AbortOnDropHandle<()>,
}

impl Agent {
    async fn start(state_dir: &Path) -> Self {
        let (kernel, kinds) = std::sync::mpsc::channel::<FlowSample>();
        let desired = watch::Sender::<DesiredNetworkState>::default();
        let dns_events = broadcast::Sender::new(16);
        let (handle, task) = start(Setup {
            kinds: Box::new(kinds),
            state_dir: state_dir.to_path_buf(),
            desired: desired.subscribe(),
            locals: watch::channel(Arc::new(locals())).1,
            dns_events: dns_events.subscribe(),
            now: Box::new(|| FLOW_RETENTION),
        });
        let _task = AbortOnDropHandle::new(tokio::spawn(task));
        sleep(Duration::from_secs(1)).await;
        Self {
            kernel,
            desired,
            dns_events,
            handle,
            _task,
        }
    }

    async fn assign(&self, assignments: Assignments) {
        self.desired
            .send_modify(|desired| desired.assignments = Arc::new(assignments));
        sleep(Duration::from_secs(1)).await;
    }

    fn connect(&self, server: &str) {
        let kind = FlowSample {
            endpoints: Some(("10.0.1.10:0".parse().unwrap(), server.parse().unwrap())),
            task: None,
            network: VNI,
            ifindex: 0,
            entry: 0,
            protocol: 6,
            dropped: None,
            refuses: false,
            opens: true,
            is_reply: None,
            audited: None,
            packets: 0,
            bytes: 0,
        };
        self.kernel.send(kind).unwrap();
    }
}

/// The job's local endpoint. A DNS query is attributed to a container by its local endpoint.
fn locals() -> Endpoints {
    let endpoint = ConnectedEndpoint {
        network_id: "net".into(),
        vni: VNI,
        address: "10.0.1.10".parse().unwrap(),
        address_v6: None,
        ifindex: 7,
        container: 1,
        namespace: PathBuf::new(),
        internal: false,
        alias_index: None,
        ports: Vec::new(),
    };
    Endpoints::from([("a1".to_string(), endpoint)])
}

fn with_job() -> Assignments {
    let mut assignments = Assignments::default();
    assignments.put(NetworkAssignment {
        network_id: "net".into(),
        vni: VNI,
        ..NetworkAssignment::default()
    });
    assignments.put(EndpointAssignment {
        id: "a1".to_string(),
        network_id: "net".into(),
        addresses: vec!["10.0.1.10/24".parse().unwrap()],
        names: vec!["job".to_string()],
        ..EndpointAssignment::default()
    });
    assignments
}

#[tokio::test(start_paused = true)]
async fn a_short_job_keeps_its_names_after_a_crash() {
    let dir = tempfile::tempdir().unwrap();
    let agent = Agent::start(dir.path()).await;
    agent.assign(with_job()).await;
    let resolved = DnsEvent {
        client: "10.0.1.10".parse().unwrap(),
        name: "api.example.com".to_string(),
        addresses: Some(vec!["203.0.113.7".parse().unwrap()]),
        violations: Vec::new(),
    };
    agent.dns_events.send(resolved).unwrap();
    agent.connect("203.0.113.7:443");
    agent.assign(Assignments::default()).await;
    sleep(PERIOD).await;
    drop(agent);

    let agent = Agent::start(dir.path()).await;
    let flows = agent.handle.read(FLOW_RETENTION).await.unwrap().flows;
    let names = flows
        .iter()
        .map(|flow| (flow.from.task.as_str(), flow.to.name.as_str()));
    assert!(
        Vec::from_iter(names).contains(&("job", "api.example.com")),
        "{flows:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_second_name_for_an_address_counts_within_the_period() {
    let dir = tempfile::tempdir().unwrap();
    let agent = Agent::start(dir.path()).await;
    agent.assign(with_job()).await;
    let resolve = async |name: &str| {
        let resolved = DnsEvent {
            client: "10.0.1.10".parse().unwrap(),
            name: name.to_string(),
            addresses: Some(vec!["203.0.113.7".parse().unwrap()]),
            violations: Vec::new(),
        };
        agent.dns_events.send(resolved).unwrap();
        let mut flows = agent.handle.read(FLOW_RETENTION).await.unwrap().flows;
        flows.retain(|flow| flow.to.port == 443);
        Vec::from_iter(flows.into_iter().map(|flow| flow.to.name))
    };
    agent.connect("203.0.113.7:443");
    assert_eq!(resolve("a.test").await, ["a.test"]);
    assert_eq!(resolve("b.test").await, ["a.test", "b.test"]);
    sleep(PERIOD).await;
    assert_eq!(resolve("c.test").await, ["a.test", "b.test"]);
}

#[tokio::test(start_paused = true)]
async fn known_traffic_is_saved_rarely_and_on_request() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join(FILE);
    let agent = Agent::start(dir.path()).await;
    sleep(REFRESH_INTERVAL * 2).await;
    assert!(!path.exists(), "an idle node writes nothing");
    agent.connect("203.0.113.7:443");
    agent.handle.save().await.unwrap();
    std::fs::remove_file(&path).unwrap();
    agent.connect("203.0.113.7:443");
    sleep(PERIOD * 2).await;
    assert!(!path.exists());
    sleep(REFRESH_INTERVAL).await;
    assert!(path.exists());
}

#[tokio::test(start_paused = true)]
async fn a_damaged_file_does_not_stop_the_recording() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join(FILE), "nonsense").unwrap();
    let agent = Agent::start(dir.path()).await;
    agent.connect("203.0.113.7:443");
    assert_eq!(agent.handle.read(1).await.unwrap().flows.len(), 1);
    assert_eq!(checksummed_file::list_damaged(dir.path()).len(), 1);
}
