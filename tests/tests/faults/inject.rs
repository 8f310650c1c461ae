//! Carries out one fault on a node, checks that the fault has its effect, and ends it.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result};
use nix::sys::signal::Signal;
use skep_tests::{Node, http, wait};

use crate::RECOVERY_TIMEOUT;
use crate::health_checks::Healthy;
use crate::schedule::{Fault, Kind};

/// A program that does not respond within this time counts as silent.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(200);
/// A node is still recovering for about this long after its start. A repeated fault comes within this time.
const RECOVERY_TIME: Duration = Duration::from_secs(2);

/// `nodes` are ordered by their positions. `hold` is called while the fault is active, and returns when it
/// should end.
///
/// Returns whether the fault had its effect. An error means that the node did not come back, or that `hold`
/// failed.
pub fn inject(
    fault: &Fault,
    nodes: &[&Node],
    before: &Healthy,
    hold: impl Fn() -> Result<()>,
) -> Result<bool> {
    let node = nodes[fault.position];
    let agent = node.docker_host();
    let engine = node.engine_host();
    let mut has_effect = false;
    let mut hold_silent = |socket: &str| {
        // On a loaded machine, some threads of a process run on for a moment after SIGSTOP.
        let ping = || Ok(http::request_at(socket, "GET", "/_ping", None, RESPONSE_TIMEOUT).err());
        has_effect = wait::until("silence", Duration::from_secs(5), ping).is_ok();
        hold()
    };
    match fault.kind {
        Kind::KillAgent | Kind::StopAgent => {
            let is_kill = fault.kind == Kind::KillAgent;
            node.stop_agent(if is_kill { Signal::SIGKILL } else { Signal::SIGTERM })?;
            hold_silent(&agent).and(node.start_agent())?;
        }
        Kind::CrashLoop => {
            for round in 1..=3 {
                node.stop_agent(Signal::SIGKILL)?;
                node.start_agent()?;
                sleep(fault.length.min(RECOVERY_TIME) * round / 3);
            }
            node.stop_agent(Signal::SIGKILL)?;
            hold_silent(&agent).and(node.start_agent())?;
        }
        Kind::PauseAgent => node.agent()?.pause_during(|| hold_silent(&agent))?,
        Kind::PauseNode => node.pause_during(|| hold_silent(&agent))?,
        Kind::HangEngine => node.dockerd()?.pause_during(|| hold_silent(&engine))?,
        Kind::RestartEngine => node.end_dockerd_during(Signal::SIGTERM, || hold_silent(&engine))?,
        Kind::KillEngine => node.end_dockerd_during(Signal::SIGKILL, || hold_silent(&engine))?,
        Kind::KillTask => has_effect = node.engine(&["kill", &before.web[&node.number()]])?.success(),
        Kind::PowerCut | Kind::TwoPowerCuts => {
            if fault.kind == Kind::TwoPowerCuts {
                node.cut_power()?;
                node.start()?;
                sleep(fault.length.min(RECOVERY_TIME));
            }
            node.cut_power()?;
            hold().and(node.start())?;
            has_effect = node.has_lost_unsynced_data()?;
        }
        Kind::FullDisk => {
            has_effect = node.fill_disk()?;
            hold().and(node.free_disk())?;
        }
        Kind::Clock(ahead_s) => {
            node.set_clock(ahead_s)?;
            has_effect = shows_clock(node, ahead_s).is_ok();
            hold().and(node.set_clock(0))?;
            shows_clock(node, 0).context("set the clock right")?;
        }
        Kind::Isolate | Kind::Deaf | Kind::Mute | Kind::CutTo(_) => {
            has_effect = node.drop_packets_during(&links(fault, nodes), 100, hold)? > 0;
        }
        Kind::Loss(percent) => {
            has_effect = node.drop_packets_during(&links(fault, nodes), percent, hold)? > 0
        }
    }
    Ok(has_effect)
}

/// Waits until the agent reports this offset. Another fault may keep the agent from responding for a while.
fn shows_clock(node: &Node, ahead_s: i64) -> Result<()> {
    let shown = wait::every(
        Duration::from_millis(500),
        "the agent's clock",
        RECOVERY_TIMEOUT,
        || {
            let actual = node.clock_ahead_s(Duration::from_secs(10))?;
            Ok((actual.abs_diff(ahead_s) < 10).then_some(()))
        },
    );
    shown.map(drop)
}

/// The senders and receivers whose packets the fault drops.
fn links<'a>(fault: &Fault, nodes: &[&'a Node]) -> Vec<(&'a Node, &'a Node)> {
    let node = nodes[fault.position];
    let others = nodes
        .iter()
        .copied()
        .filter(|other| other.number() != node.number());
    let outgoing = others.clone().map(|to| (node, to));
    let incoming = others.map(|from| (from, node));
    match fault.kind {
        Kind::CutTo(other) => vec![(node, nodes[other])],
        Kind::Mute => outgoing.collect(),
        Kind::Deaf => incoming.collect(),
        _ => outgoing.chain(incoming).collect(),
    }
}
