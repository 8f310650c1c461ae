//! Tests which tasks stay on a node whose agent is away while its host runs.

use std::collections::BTreeSet;
use std::time::Duration;

use skep_model::*;

use super::script::run_line;
use super::volume_backups::{accept, add_node};
use super::world::{LEVEL, World};
use super::{volume_records, volume_replication};
use crate::conditions::{Evidence, evaluate, issues};
use crate::kept_tasks::Tracker;
use crate::state::*;
use crate::volume::data_choice::Choice;

const PERIOD: Duration = Duration::from_secs(5);

/// The leader of a swarm in which the agent of `n1` has fallen silent.
struct Leader {
    world: World,
    tracker: Tracker,
    now: Duration,
    is_silent: bool,
    do_tasks_reply: bool,
}

impl Leader {
    fn new(world: World) -> Leader {
        Leader {
            world,
            tracker: Tracker::default(),
            now: Duration::ZERO,
            is_silent: true,
            do_tasks_reply: true,
        }
    }

    /// The service `db` runs on `n1`, and `n2` is empty.
    fn at_level(level: u32, options: &str) -> Leader {
        let mut world = World::at_level(level);
        add_node(&mut world, "n1");
        let mut leader = Leader::new(world);
        leader.run(&format!("service create db {options}"));
        add_node(&mut leader.world, "n2");
        leader.world.settle();
        leader
    }

    fn with(options: &str) -> Leader {
        Leader::at_level(LEVEL, options)
    }

    fn run(&mut self, line: &str) -> &mut Leader {
        assert_eq!(run_line(&mut self.world, line), "", "{line}");
        self.world.settle();
        self
    }

    /// Runs one round each second.
    fn wait(&mut self, seconds: u32) -> &mut Leader {
        for _ in 0..seconds {
            self.now += Duration::from_secs(1);
            self.world.now += SECOND;
            let state = self.world.state.clone();
            let node = state.nodes.get("n1").filter(|_| self.is_silent);
            let silent = BTreeSet::from_iter(node.map(|node| node.index));
            let asked = self.tracker.tasks_to_probe(&state, &silent, PERIOD, self.now);
            let running = asked
                .iter()
                .filter(|_| self.do_tasks_reply)
                .map(|task| task.id.clone());
            for report in self.tracker.reports(&state, running.collect(), PERIOD, self.now) {
                accept(&mut self.world, Change::ReportNode(report));
            }
        }
        self.world.settle();
        self
    }

    /// The node goes down as early as it can.
    fn lose_agent(&mut self) -> &mut Leader {
        self.wait(10).run("node down n1").wait(60)
    }

    fn restart_agent(&mut self) -> &mut Leader {
        self.is_silent = false;
        self.run("node up n1").wait(20)
    }

    /// The tasks of `db` that get connections, as `ID@NODE`.
    fn serving(&self) -> Vec<String> {
        let tasks = serving(&self.world.state, &"db".into());
        tasks
            .map(|task| format!("{}@{}", task.id, task.node_id))
            .collect()
    }

    fn nodes(&self) -> Vec<&str> {
        let tasks = serving(&self.world.state, &"db".into());
        tasks.map(|task| task.node_id.as_str()).collect()
    }

    fn findings(&self) -> String {
        let evidence = Evidence {
            now: self.world.now / SECOND,
            ..Evidence::default()
        };
        let all = issues(&evaluate(&self.world.state, &evidence));
        Vec::from_iter(all.iter().map(|issue| issue.finding.to_line())).join("\n")
    }
}

#[test]
fn a_task_with_data_keeps_its_traffic_and_is_adopted() {
    for options in [
        "--volume data",
        "--volume nfs",
        "--bind /srv",
        "--bind /srv --global",
        "--bind /srv --global-job",
        "--bind /srv --job 1/1",
        "--bind /srv --restart none",
    ] {
        let mut leader = Leader::with(options);
        let (before, count) = (leader.serving(), leader.world.state.tasks.len());
        assert!(leader.nodes().contains(&"n1"), "{options}");
        assert_eq!(leader.lose_agent().serving(), before, "{options}");
        let findings = leader.findings();
        for part in ["its tasks of db keep running", "--availability drain n1"] {
            assert!(findings.contains(part), "{findings}");
        }
        assert_eq!(leader.restart_agent().serving(), before, "{options}");
        assert_eq!(leader.world.state.tasks.len(), count, "{options}");
        assert!(leader.world.state.nodes["n1"].kept_tasks.is_empty() && leader.tracker.is_idle());
    }
}

#[test]
fn a_task_without_data_is_replaced() {
    for options in ["", "--read data", "--bind /var/run/docker.sock"] {
        assert_eq!(Leader::with(options).lose_agent().nodes(), ["n2"], "{options}");
    }
}

#[test]
fn a_task_that_does_not_reply_is_replaced_at_once() {
    let mut leader = Leader::with("--bind /srv");
    leader.do_tasks_reply = false;
    assert_eq!(leader.wait(10).run("node down n1").nodes(), ["n2"]);
}

#[test]
fn a_short_restart_commits_nothing() {
    let mut leader = Leader::with("--bind /srv");
    let index = leader.world.state.index;
    leader.wait(3).is_silent = false;
    assert_eq!(leader.wait(60).world.state.index, index);
}

#[test]
fn an_agent_that_returns_just_too_late_loses_no_task() {
    let mut leader = Leader::with("--bind /srv");
    let before = leader.serving();
    leader.wait(13).is_silent = false;
    assert_eq!(leader.wait(2).run("node down n1").wait(60).serving(), before);
}

#[test]
fn a_task_that_stops_replying_is_given_up_for_good() {
    let mut leader = Leader::with("--bind /srv");
    leader.lose_agent().do_tasks_reply = false;
    assert_eq!(leader.wait(15).nodes(), ["n1"]);
    assert_eq!(leader.wait(1).nodes(), ["n2"]);
    let ids = Vec::from_iter(
        leader
            .world
            .state
            .tasks
            .by(By::Node, "n1")
            .map(|task| task.id.clone()),
    );
    let late = ReportNode {
        id: "n1".into(),
        kept_tasks: Some(KeptTasks { ids }),
        ..ReportNode::default()
    };
    accept(&mut leader.world, Change::ReportNode(late));
    assert!(leader.world.state.nodes["n1"].kept_tasks.is_empty());
}

#[test]
fn a_new_leader_asks_again_before_it_gives_a_task_up() {
    for (do_tasks_reply, node) in [(true, "n1"), (false, "n2")] {
        let mut leader = Leader::with("--bind /srv");
        leader.lose_agent().tracker = Tracker::default();
        leader.do_tasks_reply = false;
        assert_eq!(leader.wait(10).nodes(), ["n1"]);
        leader.do_tasks_reply = do_tasks_reply;
        assert_eq!(leader.wait(10).nodes(), [node]);
    }
}

#[test]
fn a_user_can_release_the_tasks() {
    for (script, nodes) in [
        ("node drain n1", &["n2"][..]),
        ("node drain n1;node active n1", &["n2"]),
        ("node rm n1", &["n2"]),
    ] {
        let mut leader = Leader::with("--bind /srv");
        leader.lose_agent();
        for line in script.split(';') {
            leader.run(line).wait(1);
        }
        assert_eq!(leader.nodes(), nodes, "{script}");
        assert!(!leader.findings().contains("keep running"), "{script}");
    }
}

#[test]
fn a_removed_task_holds_back_only_its_successor() {
    let scaled = "service update db --replicas 0;service update db --replicas 1";
    let created = |options| format!("service rm db;service create new --name {options}");
    for (script, waits) in [
        (scaled.to_string(), true),
        (created("db --bind /srv"), true),
        (created("db"), false),
        (created("db --bind /other"), false),
        (created("db --bind /srv --global"), false),
        (created("web --bind /srv"), false),
        ("service update db --replicas 2".to_string(), false),
    ] {
        // The task ends with its agent's return, or without it.
        for does_agent_return in [true, false] {
            let mut leader = Leader::with("--bind /srv");
            let running = |leader: &Leader| {
                let tasks = leader.world.state.tasks.values();
                tasks
                    .filter(|task| should_run(task) && task.status.state == TaskState::Running)
                    .count()
            };
            leader.lose_agent();
            for line in script.split(';') {
                leader.run(line).wait(20);
            }
            assert_eq!(running(&leader) == 0, waits, "{script}");
            assert!(leader.findings().contains("of db keep running"), "{script}");
            match does_agent_return {
                true => leader.restart_agent(),
                false => {
                    leader.do_tasks_reply = false;
                    leader.wait(20)
                }
            };
            assert!(running(&leader) > 0, "{script}");
            let mut tasks = leader.world.state.tasks.values();
            assert!(
                tasks.all(|task| task.desired_state < TaskState::Remove),
                "{script}"
            );
        }
    }
}

#[test]
fn an_update_waits_for_the_agent() {
    for order in ["stop-first", "start-first"] {
        let mut leader = Leader::with("--bind /srv");
        let before = leader.serving();
        leader
            .lose_agent()
            .run(&format!("service update db --image new --order {order}"));
        assert_eq!(leader.wait(60).serving(), before);
        assert!(leader.findings().contains("waits for the agent of n1"));
        leader.restart_agent();
        let images = serving(&leader.world.state, &"db".into()).map(|task| &task.spec.container.image);
        assert_eq!(Vec::from_iter(images), ["new"]);
    }
}

#[test]
fn the_successor_of_a_task_that_could_not_be_stopped_waits() {
    let mut leader = Leader::with("--bind /srv");
    run_line(&mut leader.world, "service update db --image new");
    leader.world.plan();
    let state = leader.world.state.clone();
    let ids = Vec::from_iter(
        state
            .tasks
            .values()
            .filter(|task| !should_run(task))
            .map(|task| task.id.clone()),
    );
    let report = ReportNode {
        id: "n1".into(),
        state: Some(NodeState::Down.into()),
        kept_tasks: Some(KeptTasks { ids }),
        ..ReportNode::default()
    };
    accept(&mut leader.world, Change::ReportNode(report));
    leader.wait(1).run("advance 1000000");
    assert!(leader.wait(1).nodes().is_empty());
    leader.do_tasks_reply = false;
    assert_eq!(leader.wait(20).nodes(), ["n2"]);
}

#[test]
fn a_failover_or_a_choice_of_other_data_releases_the_task() {
    let steps: [fn(&mut World); 2] = [volume_replication::fail_over, |world| {
        assert_eq!(
            volume_records::choose(world, "data", Choice::Node("n2".into())),
            None
        );
    }];
    for step in steps {
        let mut leader = Leader::new(volume_replication::world(|_| ()));
        assert_eq!(leader.lose_agent().nodes(), ["n1"]);
        step(&mut leader.world);
        assert!(!leader.wait(1).nodes().contains(&"n1"));
        assert!(leader.world.state.nodes["n1"].kept_tasks.is_empty());
    }
}

#[test]
fn earlier_levels_keep_no_task() {
    let mut leader = Leader::at_level(feature_level::KEPT_TASKS - 1, "--bind /srv");
    assert_eq!(leader.lose_agent().nodes(), ["n2"]);
    let report = ReportNode {
        id: "n2".into(),
        kept_tasks: Some(KeptTasks::default()),
        ..ReportNode::default()
    };
    assert!(crate::feature_level::check(&leader.world.state, &Change::ReportNode(report)).is_err());
}
