//! Tests the findings that nodes report, and silences.

use super::*;
use crate::conditions::assess;

impl Swarm {
    fn report(&mut self, node: &str, findings: &[[&str; 2]]) {
        let finding = |[id, service]: &[&str; 2]| NodeFinding {
            id: id.to_string(),
            text: "broken".to_string(),
            service: service.to_string(),
        };
        let report = ReportNode {
            id: node.into(),
            message: Some(String::new()),
            findings: findings.iter().map(finding).collect(),
            ..ReportNode::default()
        };
        assert_eq!(self.world.apply(Change::ReportNode(report)).rejection, None);
    }

    fn silence(&mut self, check: &str, object: &str, seconds: Option<i64>) -> Option<Rejection> {
        let update = UpdateSilence {
            check: check.to_string(),
            object: object.to_string(),
            duration: seconds.map(|seconds| seconds * SECOND),
            remove: false,
        };
        self.world.apply(Change::UpdateSilence(update)).rejection
    }

    /// The check and the object of each issue. Those of a silenced issue are in parentheses.
    fn assessed(&self) -> String {
        let evidence = Evidence {
            now: self.world.now / SECOND,
            ..self.evidence.clone()
        };
        let result = assess(&self.world.state, &evidence);
        let name = |issue: &HealthIssue| format!("{} {}", issue.finding.id, issue.finding.object);
        let silenced = result.silenced.iter().map(|issue| format!("({})", name(issue)));
        Vec::from_iter(result.issues.iter().map(name).chain(silenced)).join(", ")
    }
}

fn with_web_on_n1() -> Swarm {
    let mut swarm = Swarm::new();
    swarm.run("node up n1;service create web --replicas 1 --publish 8080:80 --constraint node.id==n1;settle");
    swarm
}

#[test]
fn a_node_reports_each_finding_with_its_id() {
    let mut swarm = Swarm::new();
    swarm.run("node up n1");
    swarm.report("n1", &[["clock", ""], ["backup", ""]]);
    assert_eq!(swarm.assessed(), "clock n1, backup n1");
    swarm.report("n1", &[["unknown", ""], ["a\"b", ""]]);
    assert_eq!(swarm.assessed(), "node n1, node n1");
    swarm.report("n1", &[["gpu-lost", ""]]);
    assert_eq!(swarm.assessed(), "gpu-lost n1", "an id of a later version");
    swarm.report("n1", &[]);
    assert_eq!(swarm.assessed(), "");
}

#[test]
fn a_wrong_port_concerns_only_its_service() {
    let mut swarm = with_web_on_n1();
    swarm.report("m1", &[["wrong-port", "web"]]);
    assert_eq!(swarm.assessed(), "", "m1 has no task of it");
    swarm.report("n1", &[["wrong-port", "web"]]);
    assert_eq!(swarm.assessed(), "wrong-port web");
    assert_eq!(swarm.states("node"), ["working"; 2]);
    assert_eq!(swarm.states("published-port"), ["failing"]);
    swarm.silence("wrong-port", "web", None);
    assert_eq!(swarm.assessed(), "(wrong-port web)");
}

#[test]
fn a_silence_covers_one_check_on_one_object_until_it_ends() {
    let mut swarm = Swarm::new();
    swarm.run("node up n1");
    swarm.report("m1", &[["clock", ""]]);
    swarm.report("n1", &[["clock", ""], ["backup", ""]]);
    swarm.silence("clock", "n1", None);
    swarm.silence("clock", "n1", Some(60));
    swarm.run("advance 58");
    assert_eq!(swarm.assessed(), "clock m1, backup n1, (clock n1)");
    swarm.run("advance 3");
    assert_eq!(swarm.assessed(), "clock m1, clock n1, backup n1");
}

#[test]
fn a_silence_hides_no_effect_on_other_objects() {
    let mut swarm = with_web_on_n1();
    swarm.fail_to_enforce().tcp_ports = vec![8080];
    assert_eq!(swarm.assessed(), "node n1");
    swarm.silence("node", "n1", None);
    assert_eq!(swarm.assessed(), "node web:8080/tcp, (node n1)");
    swarm.silence("node-down", "n1", None);
    swarm.run("node down n1;settle;advance 600;settle");
    assert_eq!(swarm.assessed(), "service web, (node-down n1)");
}

#[test]
fn expired_silences_make_room_for_new_ones() {
    let mut swarm = Swarm::new();
    let refused = (0..201).filter_map(|n| swarm.silence("service", &n.to_string(), Some(60)));
    assert_eq!(refused.count(), 1);
    swarm.run("advance 61");
    assert_eq!(swarm.silence("service", "web", None), None);
    assert_eq!(swarm.world.state.cluster.as_ref().unwrap().silences.len(), 1);
}

#[test]
fn one_silence_covers_a_cron_job_during_and_after_its_run() {
    let mut swarm = Swarm::new();
    swarm.silence("cron", "each", None);
    swarm.run("node drain n1;service create each --global-job --cron 0_0_1_1_* --restart none;settle");
    swarm.run("service run each;settle");
    assert_eq!(swarm.assessed(), "(cron each)");
    swarm.run("node active n1;settle;task each.n1 failed;settle");
    assert_eq!(swarm.assessed(), "(cron each)");
}

const CRASH: [&str; 6] = [
    "advance 40",
    "task web.1 failed",
    "plan",
    "settle",
    "advance 5",
    "settle",
];

fn with_silenced_crash_loop() -> Swarm {
    let mut swarm = with_web_on_n1();
    swarm.run(&CRASH.repeat(3).join(";"));
    let found = issues(&swarm.conditions()).remove(0).finding;
    swarm.silence(found.id.as_str(), "web", None);
    swarm
}

#[test]
fn one_silence_covers_a_crash_loop_during_and_between_its_restarts() {
    let mut swarm = with_silenced_crash_loop();
    for step in CRASH.repeat(2) {
        swarm.run(step);
        assert_eq!(swarm.assessed(), "(crash-loop web)", "{step}");
    }
}

#[test]
fn the_silence_of_a_crash_loop_does_not_hide_that_no_task_is_left() {
    for outage in [
        "node pause n1;advance 40;task web.1 failed;settle;advance 5;settle",
        "advance 40;task web.1 failed;settle;task web.1 rejected;settle;advance 5;settle",
        "advance 40;task web.1 failed;plan;advance 306",
    ] {
        let mut swarm = with_silenced_crash_loop();
        swarm.run(outage);
        assert_eq!(swarm.assessed(), "service web", "{outage}");
    }
}

const EARLY_CRASH: [&str; 4] = ["advance 1;task web.1 failed", "settle", "advance 5", "settle"];

#[test]
fn the_silence_of_a_crash_loop_does_not_hide_early_crashes() {
    let mut swarm = with_silenced_crash_loop();
    swarm.run("advance 1;task web.1 failed;settle");
    assert_eq!(swarm.assessed(), "service web");
}

/// The first of two slots crashes early.
fn with_silenced_early_crashes() -> Swarm {
    let mut swarm = Swarm::new();
    swarm.run("node up n1;service create web --replicas 2 --constraint node.id==n1;settle");
    swarm.run(&EARLY_CRASH.repeat(3).join(";"));
    swarm.silence("early-crash", "web", None);
    swarm
}

#[test]
fn the_silence_of_early_crashes_ends_when_all_slots_crash_early() {
    let mut swarm = with_silenced_early_crashes();
    let both = [
        "advance 1;task web.1 failed",
        "task web.2 failed",
        "settle",
        "advance 5",
        "settle",
    ];
    swarm.run(&both.repeat(3).join(";"));
    for step in both.repeat(2) {
        swarm.run(step);
        assert_eq!(swarm.assessed(), "service web", "{step}");
    }
}

#[test]
fn the_silence_of_early_crashes_ends_when_no_task_can_start() {
    for outage in [
        "node pause n1;advance 1;task web.1 failed;settle;advance 5;settle",
        "advance 1;task web.1 failed;settle;task web.1 rejected;settle;advance 5;settle",
        "advance 1;task web.1 failed;plan;advance 306",
    ] {
        let mut swarm = with_silenced_early_crashes();
        for step in EARLY_CRASH {
            swarm.run(step);
            assert_eq!(swarm.assessed(), "(early-crash web)", "{step}");
        }
        swarm.run(outage);
        assert_eq!(swarm.assessed(), "service web", "{outage}");
    }
}

#[test]
fn a_crash_before_the_report_of_the_start_continues_the_loop() {
    let mut swarm = with_silenced_early_crashes();
    for step in ["task web.1 failed", "settle", "advance 5", "plan"].repeat(3) {
        swarm.run(step);
        assert_eq!(swarm.assessed(), "(early-crash web)", "{step}");
    }
}
