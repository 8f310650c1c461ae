//! Compares all metrics of a small swarm with the golden files, which list their names, labels and help
//! texts. `tests/queries.rs` checks that the dashboards and alert rules in `packaging/` use only these
//! metrics.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use skep_dns::Outcome;
use skep_ebpf_loader::{FlowUsage, TableUsage};
use skep_host::core::prometheus::TextEncoder;
use skep_manager::LogStats;
use skep_model::*;
use skep_network::gateway::core::stats::GatewayStats;
use skep_orchestrator::conditions;
use skep_orchestrator::state::ClusterState;
use skep_routing::feed::{Counts, RouterCounts};

use super::core::access_and_targets::{may_read, targets};
use super::core::cadvisor::{self, Container};
use super::core::node::{self, ProcessStats, Validity};
use super::core::node_exporter::{self, HostStats};
use super::core::service_usage::Usage;
use super::core::swarm::{self, TaskFailures};
use crate::stats::core::{DiskStats, InterfaceStats};
use crate::stats::io::MemoryUse;

mod queries;
mod reference;

fn golden_dir() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("src/metrics/golden")
}

fn check(name: &str, text: TextEncoder) {
    let text = text.finish().replace(skep_common::version::get(), "VERSION");
    let path = golden_dir().join(name);
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(&path, &text).unwrap();
    }
    let golden = std::fs::read_to_string(&path).unwrap();
    assert!(
        text == golden,
        "{name} is not what the metrics are now; UPDATE_GOLDEN=1 writes it:\n{text}"
    );
}

fn task(cpu: u64) -> TaskUsageStats {
    TaskUsageStats {
        cpu: Some(cpu * 1_000_000_000),
        memory: Some(1 << 20),
        memory_limit: Some(1 << 30),
        received: Some(cpu * 100),
        sent: Some(cpu * 200),
        read: Some(cpu * 300),
        written: Some(cpu * 400),
    }
}

fn measure() -> NodeUsageStats {
    let nic = InterfaceUsageStats {
        received: 11,
        sent: 12,
    };
    let disk = DiskUsageStats {
        size: 100,
        available: 40,
    };
    NodeUsageStats {
        at: 0,
        host: HostUsageStats {
            started_at: 1_700_000_000_000_000_000,
            cpus: 2,
            cpu: 1_500_000_000,
            load: 0.25,
            memory: 4096,
            memory_available: 1024,
            nics: BTreeMap::from([("eth0".to_string(), nic)]),
            disks: BTreeMap::from([("/var/lib/docker".to_string(), disk)]),
            ..HostUsageStats::default()
        },
        tasks: BTreeMap::from([("a".to_string(), task(5)), ("b".to_string(), task(7))]),
        drops: BTreeMap::from([("no_route".to_string(), 3)]),
        requests: BTreeMap::new(),
    }
}

#[test]
fn node_metrics_match_golden() {
    let mut usage = Usage::default();
    let service = |_: &str| Some("web");
    // Earlier usage is excluded, and a new task counts from its start.
    usage.update(&BTreeMap::from([("a".to_string(), task(4))]), service);
    usage.update(&measure().tasks, service);
    let table = TableUsage {
        used: 5,
        limit: 65536,
        ..TableUsage::default()
    };
    let passed = InterfaceStats {
        received: 1000,
        received_packets: 10,
        sent: 2000,
        sent_packets: 20,
    };
    let facts = node::NodeMetrics {
        usage: measure(),
        flows: Some(FlowUsage {
            established: table,
            waiting_mesh: table,
            waiting_vip: table,
            finished: table,
        }),
        violations: vec![skep_model::PolicyViolation {
            from: "blog".to_string(),
            to: "db".to_string(),
            rule: skep_model::INGRESS_LABEL.to_string(),
            is_audited: false,
            packets: 2,
        }],
        dns_queries: Outcome::ALL.map(|outcome| (outcome.name(), 1)).to_vec(),
        overlay: [Some(passed), None],
        active_floating_ips: vec![("192.0.2.100".to_string(), 1_700_000_000_500)],
        certificate: Some(Validity {
            start: 1_790_000_000,
            end: 1_800_000_000,
        }),
        process: ProcessStats {
            cpu: 1.25,
            memory: 30 << 20,
            open_files: 40,
        },
    };
    let mut text = TextEncoder::default();
    node::write(&mut text, &facts, &usage);
    let mut tally = GatewayStats::default();
    let counted = RouterCounts {
        router: "shop".to_string(),
        service: "web".to_string(),
        counts: Counts::default(),
    };
    tally.add(std::time::Duration::ZERO, vec![counted]);
    tally.write(&mut text);
    check("node.txt", text);
}

fn state() -> ClusterState {
    let node = |number: u64, hostname: &str| Node {
        id: format!("node{number}aaaaaaaa").into(),
        raft_id: number,
        manager_address: "192.0.2.1:2377".to_string(),
        state: NodeState::Ready.into(),
        description: Some(NodeDescription {
            hostname: hostname.to_string(),
            ..NodeDescription::default()
        }),
        ..Node::default()
    };
    let mut service = Service {
        id: "s".into(),
        update_status: Some(UpdateStatus {
            state: UpdateState::Paused.into(),
            started_at: Some(1_700_000_000_000_000_000),
            completed_at: Some(1_700_000_001_000_000_000),
            ..UpdateStatus::default()
        }),
        ..Service::default()
    };
    service.spec.name = "shop_web".to_string();
    service.spec.mode = Some(ServiceMode::Replicated(ReplicatedMode { replicas: Some(3) }));
    let labels = &mut service.spec.labels;
    labels.insert("com.docker.stack.namespace".to_string(), "shop".to_string());
    let nodes = [node(1, "one"), node(2, "two"), node(3, "two")];
    ClusterState {
        nodes: nodes
            .map(|node| (node.id.clone(), Arc::new(node)))
            .into_iter()
            .collect(),
        services: [("s".into(), Arc::new(service))].into_iter().collect(),
        ..ClusterState::default()
    }
}

fn with_task(state: &mut ClusterState, id: &str, is: TaskState) {
    let task = Task {
        id: id.into(),
        service_id: "s".into(),
        status: TaskStatus {
            state: is.into(),
            ..TaskStatus::default()
        },
        ..Task::default()
    };
    state.tasks.insert(id.into(), Arc::new(task));
}

#[test]
fn swarm_metrics_match_golden() {
    let mut state = state();
    let mut backup = Service {
        id: "b".into(),
        cron: Some(CronStatus::default()),
        update_status: Some(UpdateStatus {
            state: UpdateState::Updating.into(),
            ..UpdateStatus::default()
        }),
        ..Service::default()
    };
    backup.spec.name = "backup".to_string();
    backup.spec.mode = Some(ServiceMode::ReplicatedJob(ReplicatedJob {
        max_concurrent: 1,
        total_completions: 1,
    }));
    let schedule = ("skep.cron.schedule".to_string(), "@daily".to_string());
    backup.spec.labels.extend([schedule]);
    state.services.insert("b".into(), Arc::new(backup));
    let mut failures = TaskFailures::default();
    with_task(&mut state, "old", TaskState::Failed);
    failures.update(&state);
    with_task(&mut state, "new", TaskState::Failed);
    failures.update(&state);
    failures.update(&state);
    let certificate = conditions::Certificate {
        name: "shop".to_string(),
        not_before: 1_790_000_000,
        not_after: 1_800_000_000,
        ..conditions::Certificate::default()
    };
    let known = conditions::Evidence {
        reachable_managers: [1, 2].into(),
        certificates: [("shop.example.com".to_string(), certificate)].into(),
        ..conditions::Evidence::default()
    };
    let silence = Silence {
        check: "clock".into(),
        object: state.nodes.keys().next().unwrap().to_string(),
        expires_at: None,
    };
    Arc::make_mut(state.cluster.get_or_insert_default()).silences = vec![silence];
    let facts = swarm::ManagerMetrics {
        issues: conditions::assess(&state, &known).issues,
        evidence: known,
        is_leader: true,
        has_leader: true,
        is_current: true,
        log: LogStats {
            term: 4,
            last: 120,
            applied: 119,
            snapshot: 100,
        },
    };
    let mut text = TextEncoder::default();
    swarm::write(&mut text, &state, &facts, &failures);
    check("swarm.txt", text);
    let mut text = TextEncoder::default();
    let stale = swarm::ManagerMetrics {
        is_current: false,
        ..facts
    };
    swarm::write(&mut text, &state, &stale, &failures);
    let text = text.finish();
    assert!(
        text.contains("skep_managers 3") && !text.contains("skep_node_ready"),
        "{text}"
    );
}

#[test]
fn cadvisor_metrics_match_golden() {
    let labels = [
        ("com.docker.swarm.service.name", "web"),
        ("com.docker.swarm.node.id", "n1"),
    ];
    let container = Container {
        id: "/docker/0123".to_string(),
        name: "web.1.abc".to_string(),
        image: "nginx:1".to_string(),
        labels: labels
            .map(|(name, value)| (name.to_string(), value.to_string()))
            .into(),
        started_at: 1_700_000_000,
        usage: task(5),
        memory: MemoryUse {
            total: 3 << 20,
            anon: 1 << 20,
            page_cache: 2 << 20,
        },
    };
    let worked = DiskStats {
        reads: 1,
        read: 512,
        writes: 2,
        written: 1024,
    };
    let host = HostStats {
        stat: "cpu  1 2 3 4 5 6 7 8 0 0\ncpu0 1 2 3 4 5 6 7 8 0 0\nbtime 1700000000\n".to_string(),
        memory: "MemTotal: 4 kB\nActive(anon): 1 kB\nHugePages_Total: 0\n".to_string(),
        load: "0.10 0.20 0.30 1/200 4242\n".to_string(),
        disks: BTreeMap::from([("vda".to_string(), worked)]),
        interfaces: measure().host.nics,
        root: Some((100, 40)),
        now: 1_700_000_100,
    };
    let mut text = TextEncoder::default();
    cadvisor::containers(&mut text, &[container], &host);
    cadvisor::node(&mut text, "n1", "one");
    node_exporter::write(&mut text, &host);
    let mut state = state();
    with_task(&mut state, "t", TaskState::Running);
    cadvisor::services(&mut text, &state);
    check("cadvisor.txt", text);
}

#[test]
fn only_swarm_members_may_scrape() {
    let peer = |id: &str, underlay: &str| PeerAssignment {
        node_id: id.into(),
        hostname: id.to_string(),
        underlay: underlay.to_string(),
        ..PeerAssignment::default()
    };
    let subnet = IpamConfig {
        subnet: "203.0.113.0/24".to_string(),
        ..IpamConfig::default()
    };
    let network = NetworkAssignment {
        ipam: vec![subnet],
        ..NetworkAssignment::default()
    };
    let managers = SwarmAssignment {
        manager_ids: vec![ManagerId {
            node_id: "n1".into(),
            raft_id: 1,
        }],
        ..SwarmAssignment::default()
    };
    let mut items = Assignments::from_iter([
        Assignments::single(peer("n1", "198.51.100.1")),
        Assignments::single(peer("n2", "198.51.100.2")),
    ]);
    items.put(network);
    items.put(managers);
    let settings = MetricsAssignment {
        listen: "0.0.0.0:7946".to_string(),
        allowed: vec!["10.0.0.0/8".parse().unwrap()],
    };
    let reads = |client: &str| may_read(client.parse().unwrap(), &settings, &items);
    assert!(
        ["127.0.0.1", "198.51.100.2", "203.0.113.9", "10.1.2.3"]
            .into_iter()
            .all(reads)
    );
    assert!(
        !["198.51.100.3", "192.168.1.1", "2001:db8::1"]
            .into_iter()
            .any(reads)
    );
    let found = |client: &str| {
        let listen = settings.listen.parse().unwrap();
        targets(&items, &"n1".into(), listen, client.parse().unwrap(), "/metrics").to_string()
    };
    let outside = found("10.1.2.3");
    assert_eq!(
        outside.matches("198.51.100.1:7946").count(),
        2,
        "a manager: {outside}"
    );
    assert_eq!(
        outside.matches("198.51.100.2:7946").count(),
        1,
        "a worker: {outside}"
    );
    assert_eq!(found("203.0.113.9").matches("169.254.1.53:7946").count(), 2);
}
