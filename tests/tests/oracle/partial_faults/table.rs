//! The partial faults, and what a swarm must do while each of them lasts.

use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use skep_tests::switch_rules::SwitchRules;

use super::Side;

pub struct Row {
    pub fault: &'static str,
    /// The first nodes are the managers.
    pub managers: usize,
    /// Applies the fault, checks the swarm, and ends the fault.
    pub run: fn(&Side) -> Result<()>,
}

const fn row(fault: &'static str, managers: usize, run: fn(&Side) -> Result<()>) -> Row {
    Row { fault, managers, run }
}

/// The longest rows come first.
pub const ROWS: &[Row] = &[
    row("dockerd hangs", 1, dockerd_hangs),
    row(
        "dockerd is dead while the agent restarts",
        1,
        agent_restarts_without_dockerd,
    ),
    row("nft takes 11 s longer", 1, nft_is_slow),
    row("a container's shim hangs", 1, shim_hangs),
    row("the leader's port is closed", 3, |side| {
        with_input_rule(side, 1, "", || the_others_take_over(side))
    }),
    row("the leader loses large frames", 3, |side| {
        let rules = [
            "iifname node1 meta length > 1400 drop",
            "oifname node1 meta length > 1400 drop",
        ];
        let _rules = SwitchRules::add(&side.cluster, &rules)?;
        the_others_take_over(side)
    }),
    row("the leader's port is closed to new connections", 3, |side| {
        with_input_rule(side, 1, "-m conntrack --ctstate NEW", || nothing_moves(side))
    }),
    row("a worker cannot reach the leader", 2, |side| {
        let from_worker = format!("-s {}", side.node(3).address());
        with_input_rule(side, 1, &from_worker, || nothing_moves(side))
    }),
    row("a round trip takes 600 ms", 3, |side| {
        with_delay(side, Duration::from_millis(300), || nothing_moves(side))
    }),
    row("the leader loses 20 % of its packets", 3, |side| {
        let _rules = SwitchRules::add(
            &side.cluster,
            &["iifname node1 ip version 4 numgen random mod 5 0 drop"],
        )?;
        nothing_moves(side)
    }),
    row("the leader is starved", 3, leader_is_starved),
];

/// Drops the packets to a node's port 2377 that match `filter`, for as long as `work` takes.
fn with_input_rule(side: &Side, node: usize, filter: &str, work: impl FnOnce() -> Result<()>) -> Result<()> {
    let rule = format!("INPUT -p tcp --dport 2377 {filter} -j DROP");
    side.sh(node, &format!("iptables -I {rule}"))?;
    work()?;
    side.sh(node, &format!("iptables -D {rule}")).map(drop)
}

/// Delays the IPv4 packets between nodes, for as long as `work` takes.
fn with_delay(side: &Side, delay: Duration, work: impl FnOnce() -> Result<()>) -> Result<()> {
    let mut python = side.cluster.switch().command("python3");
    python.args(["-c", include_str!("delay.py"), &delay.as_secs_f64().to_string()]);
    let mut python = python.stdin(Stdio::piped()).spawn().context("start python3")?;
    let rule = r#"iifname "node*" oifname "node*" meta protocol ip drop"#;
    let result = SwitchRules::add(&side.cluster, &[rule]).and_then(|_rules| work());
    ensure!(python.wait()?.success(), "delay.py failed");
    result
}

/// The leader is broken, so node2 and node3 must do without it.
fn the_others_take_over(side: &Side) -> Result<()> {
    let others_work = || {
        let nodes = side.nodes(2)?;
        let has_new_leader = nodes
            .lines()
            .any(|node| node.ends_with("Leader") && !node.starts_with("node1"));
        let are_ready = nodes.contains("node2 Ready") && nodes.contains("node3 Ready");
        ensure!(has_new_leader && are_ready, "{nodes}");
        Ok(())
    };
    side.expect("writes and a new leader", || {
        side.write(2)?;
        side.write(3)?;
        others_work()
    })?;
    side.observe("the others stay Ready", others_work)?;
    side.expect_same_tasks(2, &[2, 3])
}

/// Every node can still do its work, if slowly.
fn nothing_moves(side: &Side) -> Result<()> {
    side.observe("writes succeed and all nodes work", || {
        side.write(1)?;
        side.write(2)?;
        side.all_nodes_work(2)
    })?;
    side.expect_same_tasks(2, &[1, 2, 3])
}

/// Lets the leader's process run for half of the time. Busy loops would starve other tests, too.
fn leader_is_starved(side: &Side) -> Result<()> {
    let node = side.node(1);
    let process = if side.is_skep {
        node.agent()?
    } else {
        node.dockerd()?
    };
    let is_done = AtomicBool::new(false);
    let sleep = |ms| std::thread::sleep(Duration::from_millis(ms));
    std::thread::scope(|scope| {
        let checks = scope.spawn(|| {
            let result = nothing_moves(side);
            is_done.store(true, Ordering::Relaxed);
            result
        });
        while !is_done.load(Ordering::Relaxed) {
            process.pause_during(|| {
                sleep(300);
                Ok(())
            })?;
            sleep(300);
        }
        checks
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// Returns the PIDs of the tasks on node3, in the node's namespace.
fn task_pids(side: &Side) -> Result<[String; 2]> {
    let containers = side.docker(3, "ps --quiet")?.replace('\n', " ");
    let pids = side.docker(3, &format!("inspect --format {{{{.State.Pid}}}} {containers}"))?;
    let pids = Vec::from_iter(pids.lines().map(String::from));
    pids.try_into().ok().context("node3 must have two tasks")
}

fn tasks_leave_node3(side: &Side) -> Result<()> {
    side.expect("six tasks on the other nodes", || {
        let tasks = side.running_tasks(1)?;
        ensure!(
            tasks.len() == 6 && !tasks.iter().any(|task| task.ends_with("node3")),
            "{tasks:?}"
        );
        side.no_request_fails()
    })
}

fn dockerd_hangs(side: &Side) -> Result<()> {
    let [crashing, _] = task_pids(side)?;
    side.node(3).dockerd()?.pause_during(|| {
        side.sh(3, &format!("kill -KILL {crashing}"))?;
        tasks_leave_node3(side)
    })
}

fn agent_restarts_without_dockerd(side: &Side) -> Result<()> {
    let [crashing, surviving] = task_pids(side)?;
    side.node(3).end_dockerd_during(Signal::SIGKILL, || {
        side.sh(3, &format!("kill -KILL {crashing}"))?;
        if side.is_skep {
            side.node(3).restart_agent()?;
        }
        tasks_leave_node3(side)?;
        side.expect("the old process ends", || {
            side.sh(3, &format!("test ! -e /proc/{surviving}")).map(drop)
        })
    })
}

/// dockerd responds, but does not learn that the container has crashed.
fn shim_hangs(side: &Side) -> Result<()> {
    let [crashing, _] = task_pids(side)?;
    let shim = side.sh(3, &format!("cut -d ' ' -f 4 /proc/{crashing}/stat"))?;
    side.sh(3, &format!("kill -STOP {shim}; kill -KILL {crashing}"))?;
    side.expect("the task is replaced", || {
        let tasks = side.running_tasks(1)?;
        ensure!(tasks.len() == 6 && tasks != side.first_tasks, "{tasks:?}");
        side.no_request_fails()
    })?;
    side.sh(3, &format!("kill -CONT {shim}")).map(drop)
}

/// Swarm does not call nft, so its side shows how long the update takes without the fault.
fn nft_is_slow(side: &Side) -> Result<()> {
    let script = r#"nft=$(command -v nft); mkdir /run/slow; mount -t tmpfs tmpfs /run/slow; cp "$nft" /run/slow/real
        printf '#!/bin/sh\nsleep 11\nexec /run/slow/real "$@"\n' > /run/slow/nft; chmod +x /run/slow/nft
        mount --bind /run/slow/nft "$nft""#;
    side.sh(3, script)?;
    side.docker(1, "network create --driver overlay app")?;
    side.docker(
        1,
        "service update --detach --update-parallelism 0 --network-add app web",
    )?;
    side.expect("the update completes", || {
        let state = side.docker(1, "service inspect --format {{.UpdateStatus.State}} web")?;
        let errors = side.docker(1, "service ps --no-trunc --format {{.Error}} web")?;
        ensure!(state == "completed" && errors.is_empty(), "{state} {errors}");
        side.no_request_fails()
    })?;
    side.sh(3, r#"umount --lazy "$(command -v nft)""#).map(drop)
}
