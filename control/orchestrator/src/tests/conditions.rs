//! Tests every kind of condition with an object that never worked, one that stopped working, and one whose
//! evidence is missing. Also tests that routine events are not reported.

mod advice;
mod dsr;
mod floating_ips;
mod intended_exits;
mod missing_evidence;
mod no_task;
mod quiet;
mod silences;

use std::collections::BTreeMap;
use std::sync::Arc;

use skep_model::api::condition::Condition;
use skep_model::*;

use super::script::run_line;
use super::swarm_backups::record_swarm_backup;
use super::volume_backups::{report, tick, with_database};
use super::volume_records::{saved, scan};
use super::volume_replication;
use super::world::World;
use crate::conditions::{AlertChannel, Certificate, Evidence, HealthIssue, Holder, KINDS, evaluate, issues};

struct Swarm {
    world: World,
    evidence: Evidence,
}

impl Swarm {
    fn new() -> Swarm {
        let evidence = Evidence {
            reachable_managers: (1..10).collect(),
            floating_ip_holders: Some(BTreeMap::new()),
            ..Evidence::default()
        };
        let mut swarm = Swarm {
            world: World::new(),
            evidence,
        };
        swarm.run("node up m1;node add n1");
        swarm
    }

    /// Runs the commands of `script.rs`, separated by semicolons.
    fn run(&mut self, script: &str) {
        for line in script.split(';') {
            run_line(&mut self.world, line);
        }
    }

    fn conditions(&self) -> Vec<Condition> {
        let evidence = Evidence {
            now: self.world.now / SECOND,
            ..self.evidence.clone()
        };
        evaluate(&self.world.state, &evidence)
    }

    fn states(&self, kind: &str) -> Vec<&'static str> {
        let all = self.conditions().into_iter();
        let of_kind = all.filter(|condition| condition.kind == kind);
        of_kind.map(|condition| condition.state.as_str()).collect()
    }

    fn texts(&self) -> Vec<String> {
        let all = issues(&self.conditions()).into_iter();
        all.map(|issue| issue.finding.text).collect()
    }

    fn node(&mut self, id: &str) -> &mut Node {
        Arc::make_mut(self.world.state.nodes.get_mut(id).unwrap())
    }

    /// Stores a service with this label, without validation.
    fn label(&mut self, key: &str, value: &str) {
        self.run("service create web --replicas 0");
        let mut service = Service::clone(&self.world.state.services["web"]);
        service.spec.labels.insert(key.to_string(), value.to_string());
        self.world.state.services.insert("web".into(), Arc::new(service));
    }

    /// Lets `n1` report a problem, and returns what that problem affects.
    fn fail_to_enforce(&mut self) -> &mut Unenforced {
        let node = self.node("n1");
        node.message = "cannot update the rules".to_string();
        node.description
            .as_mut()
            .unwrap()
            .unenforced
            .get_or_insert_default()
    }

    fn hold_floating_ips(&mut self, lacks_majority: bool) {
        let holder = Holder {
            node: 1,
            lacks_majority,
        };
        let addresses = self.world.state.floating_ips.values();
        self.evidence.floating_ip_holders = Some(addresses.map(|address| (address.index, holder)).collect());
    }

    fn end_backup(&mut self, phase: VolumeJobPhase) {
        self.run("advance 200000");
        tick(&mut self.world);
        let mut jobs = self.world.state.volume_jobs.values();
        let id = jobs.find(|job| job.is_active()).unwrap().id.clone();
        report(&mut self.world, &id, phase);
        record_swarm_backup(&mut self.world, "");
    }
}

type Step = fn(&mut Swarm);

/// How to declare an object of a kind, how to make it work, and how to break it.
struct Case {
    kind: &'static str,
    declare: Step,
    start: Step,
    fault: Step,
}

fn case(kind: &'static str, declare: Step, start: Step, fault: Step) -> Case {
    Case {
        kind,
        declare,
        start,
        fault,
    }
}

fn service_cases() -> Vec<Case> {
    let publish: Step = |s| s.run("service create web --replicas 1 --publish 8080:80;plan");
    let crash: Step = |s| s.run("task web.1 failed;plan");
    vec![
        case("service", publish, |s| s.run("settle"), crash),
        case("published-port", publish, |s| s.run("settle"), crash),
        case(
            "cron-job",
            |s| s.run("service create dump --replicas 0 --restart none --cron 0_0_1_1_*"),
            |s| s.run("service run dump;settle;task dump.1 complete;settle;advance 1"),
            |s| s.run("service run dump;settle;task dump.1 failed;settle"),
        ),
        case(
            "settings",
            |_| (),
            |_| (),
            |s| s.label("skep.ingres.allow", "10.0.0.0/8"),
        ),
    ]
}

fn network_cases() -> Vec<Case> {
    vec![
        case(
            "floating-ip",
            |s| s.run("floating-ip add 192.168.50.100/24;plan"),
            |s| s.hold_floating_ips(false),
            |s| {
                s.evidence.floating_ip_holders = Some(BTreeMap::new());
                s.run("advance 60");
            },
        ),
        case(
            "encryption",
            |s| s.run("network add app --opt encrypted=true"),
            |_| (),
            |s| s.fail_to_enforce().encryption = true,
        ),
        case(
            "policy",
            |s| s.label(INGRESS_LABEL, "db"),
            |_| (),
            |s| s.fail_to_enforce().policy = true,
        ),
        case(
            "route",
            |_| (),
            |s| s.evidence.routes = [("web".to_string(), Vec::new())].into(),
            |s| s.evidence.routes = [("web".to_string(), vec!["router web is closed".to_string()])].into(),
        ),
        case(
            "certificate",
            |s| s.evidence.first_orders = [("a.example.com".to_string(), None)].into(),
            |s| {
                let certificate = Certificate {
                    not_after: 100_000,
                    ..Certificate::default()
                };
                s.evidence.first_orders.clear();
                s.evidence.certificates = [("a.example.com".to_string(), certificate)].into();
            },
            |s| {
                for error in s.evidence.first_orders.values_mut() {
                    *error = Some("port 80 is closed".to_string());
                }
                s.run("advance 100000");
            },
        ),
    ]
}

fn node_cases() -> Vec<Case> {
    vec![
        case(
            "node",
            |s| s.run("node add n2"),
            |s| s.run("node up n2"),
            |s| s.run("node down n2"),
        ),
        case(
            "disks",
            |_| (),
            |s| s.run("node up n1"),
            |s| s.node("n1").description.as_mut().unwrap().full_disk = Some(FullDisk::default()),
        ),
        case(
            "managers",
            |s| s.node("m1").raft_id = 1,
            |s| s.run("node up m1"),
            |s| s.evidence.reachable_managers.clear(),
        ),
        case(
            "alert-channel",
            |s| s.evidence.alert_channel = Some(AlertChannel::default()),
            |s| s.evidence.alert_channel.get_or_insert_default().delivered_at = Some(1),
            |s| s.evidence.alert_channel.get_or_insert_default().error = Some("it returned 500".to_string()),
        ),
    ]
}

fn volume_cases() -> Vec<Case> {
    vec![
        case(
            "volume",
            |s| s.world = saved(),
            |_| (),
            |s| {
                let states = [("data", VolumeState::Missing), ("log", VolumeState::InPlace)];
                scan(&mut s.world, "n1", &states, Vec::new());
                s.run("task db.1 failed;plan");
            },
        ),
        case(
            "backup",
            |s| {
                s.world = with_database();
                record_swarm_backup(&mut s.world, "");
            },
            |s| s.end_backup(VolumeJobPhase::Done),
            |s| s.end_backup(VolumeJobPhase::Failed),
        ),
        case(
            "standby",
            |s| {
                s.world = volume_replication::world(|_| ());
                s.world.state.volume_replications.clear();
            },
            |s| s.world = volume_replication::world(|_| ()),
            |s| s.run("node down n2;node down n3;node down m1;advance 600"),
        ),
    ]
}

fn cases() -> Vec<Case> {
    let all = [service_cases(), network_cases(), node_cases(), volume_cases()];
    all.into_iter().flatten().collect()
}

fn declared(case: &Case) -> Swarm {
    let mut swarm = Swarm::new();
    (case.declare)(&mut swarm);
    swarm
}

fn working(case: &Case) -> Swarm {
    let mut swarm = declared(case);
    (case.start)(&mut swarm);
    let states = swarm.states(case.kind);
    let works = !states.is_empty() && states.iter().all(|state| *state == "working");
    assert!(works, "{}: {states:?}", case.kind);
    swarm
}

fn assert_fault_is_reported(case: &Case, mut swarm: Swarm) {
    let before = swarm.texts();
    (case.fault)(&mut swarm);
    let states = swarm.states(case.kind);
    assert!(states.contains(&"failing"), "{}: {states:?}", case.kind);
    assert!(swarm.texts().len() > before.len(), "{}: {before:?}", case.kind);
    for command in swarm.commands() {
        assert!(changes_nothing(&command), "{}: {command}", case.kind);
    }
}

fn changes_nothing(command: &str) -> bool {
    let verbs = [
        "ls", "ps", "logs", "inspect", "status", "stats", "explain", "doctor", "df", "--help",
    ];
    let words = Vec::from_iter(command.split_whitespace());
    // Without a candidate, `choose` only lists them.
    matches!(words[..], [] | ["skep", "volume", "choose", _]) || words.iter().any(|word| verbs.contains(word))
}

#[test]
fn every_kind_has_a_case() {
    let mut tested = Vec::from_iter(cases().iter().map(|case| case.kind));
    let mut kinds = KINDS.map(|(kind, _)| kind);
    tested.sort_unstable();
    kinds.sort_unstable();
    assert_eq!(tested, kinds);
}

#[test]
fn an_object_that_never_worked_is_reported() {
    for case in cases() {
        assert_fault_is_reported(&case, declared(&case));
    }
}

#[test]
fn an_object_that_stopped_working_is_reported() {
    for case in cases() {
        assert_fault_is_reported(&case, working(&case));
    }
}

#[test]
fn a_node_that_has_not_reported_leaves_its_objects_unknown() {
    let mut swarm = Swarm::new();
    swarm.run("node up n1;service create web --replicas 1 --publish 8080:80;settle;node unknown n1");
    for kind in ["node", "disks", "service", "published-port"] {
        assert!(swarm.states(kind).contains(&"unknown"), "{kind}");
    }
    assert_eq!(swarm.texts(), ["node n1 has not reported to the leader yet"]);
}

#[test]
fn a_backup_label_without_a_repository_is_reported() {
    for (value, expected) in [("@hourly", 1), ("true", 1), ("false", 0)] {
        let mut swarm = Swarm::new();
        swarm.label("skep.volume.backup", value);
        assert_eq!(swarm.states("backup"), ["failing"].repeat(expected), "{value}");
    }
}

#[test]
fn an_alert_channel_is_starting_until_its_first_message() {
    let mut swarm = Swarm::new();
    swarm.evidence.alert_channel = Some(AlertChannel::default());
    assert_eq!(swarm.states("alert-channel"), ["starting"]);
    assert_eq!(swarm.texts(), [""; 0]);
}

#[test]
fn a_problem_of_a_node_marks_only_what_it_affects() {
    let mut swarm = Swarm::new();
    swarm.run("node up n1;network add app --opt encrypted=true");
    swarm.run(
        "service create a --replicas 1 --publish 8080:80;service create b --replicas 1 --publish 8081:80",
    );
    swarm.run("settle");
    let marked = |swarm: &Swarm| {
        let all = swarm.conditions().into_iter();
        let unhealthy = all.filter(|condition| !condition.is_healthy());
        Vec::from_iter(unhealthy.map(|condition| condition.object))
    };
    swarm.node("n1").message = "the disk is full".to_string();
    assert_eq!(marked(&swarm), ["n1"]);
    swarm.fail_to_enforce().udp_ports = vec![8080];
    swarm.fail_to_enforce().tcp_ports = vec![8081];
    assert_eq!(marked(&swarm), ["b:8081/tcp", "n1"]);
    assert_eq!(swarm.texts(), ["node n1 reports: cannot update the rules"]);
}

#[test]
fn a_deploy_an_update_and_a_drain_are_quiet() {
    let mut swarm = Swarm::new();
    swarm.run("node add n2;service create web --replicas 3 --publish 8080:80;settle");
    // A failure in the history must not be blamed for later events.
    swarm.run("task web.1 failed;settle;advance 5;settle;advance 1000");
    for event in [
        "service create db --replicas 2",
        "node drain n1",
        "service update web --env A=1",
    ] {
        swarm.run(event);
        for step in ["plan", "obey", "advance 1"].repeat(60) {
            swarm.run(step);
            assert_eq!(swarm.texts(), [""; 0], "{event}: {step}");
        }
        assert_eq!(swarm.states("service"), ["working"; 2], "{event}");
    }
}

#[test]
fn a_start_that_takes_too_long_is_reported() {
    let mut swarm = Swarm::new();
    swarm.run("service create web --replicas 1;plan;advance 299");
    assert_eq!(swarm.states("service"), ["starting"]);
    swarm.run("advance 1");
    assert_eq!(swarm.texts(), ["service web runs 0 of 1 tasks: still starting"]);
}

#[test]
fn a_crash_loop_is_reported_also_while_its_task_runs() {
    let mut swarm = Swarm::new();
    swarm.run("service create web --replicas 1;settle");
    for _ in 0..3 {
        assert_eq!(swarm.texts(), [""; 0]);
        swarm.run("advance 1;task web.1 failed;settle;advance 5;settle");
    }
    assert_eq!(
        swarm.texts(),
        ["service web keeps crashing: task: non-zero exit (1)"]
    );
    swarm.run("advance 30");
    assert_eq!(swarm.texts(), [""; 0]);
}

#[test]
fn a_run_that_hangs_is_reported_until_it_is_replaced() {
    let mut swarm = Swarm::new();
    swarm.run("service create dump --replicas 0 --cron *_*_*_*_*;settle;advance 60;settle;advance 60;settle");
    assert_eq!(swarm.texts(), [""; 0]);
    for _ in 0..60 {
        swarm.run("advance 60;settle");
    }
    let texts = swarm.texts().concat();
    assert!(texts.starts_with("service dump skips its runs"), "{texts}");
    swarm.run("service run dump replace;settle;task dump.1 complete;settle");
    assert_eq!(swarm.texts(), [""; 0]);
}
