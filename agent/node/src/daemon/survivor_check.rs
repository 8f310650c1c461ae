//! Checks the containers that have outlasted a restart of Docker, also outside a swarm. `core/survivors.rs` has the
//! rules. The Engine is queried only after a start of dockerd or of the agent, and while a result is open.

use std::sync::Arc;
use std::time::Duration;

use skep_common::blocking::in_place;
use skep_common::timer_grid;
use skep_docker::socket::live_restore_switch::Marker;
use skep_host::io::dockerd::Process;

use super::{Daemon, State};
use crate::core::survivors::{Facts, findings, is_undecided};

const POLL_INTERVAL: Duration = Duration::from_secs(10);

/// Never returns.
pub async fn run(daemon: Arc<Daemon>) {
    // The dockerd that was checked, and its survivors that must be checked again.
    let mut checked = None;
    let mut open = Vec::new();
    loop {
        if let Some(dockerd) = in_place(Process::find) {
            let is_new = checked != Some(dockerd.id);
            if is_new || !open.is_empty() || !daemon.survivor_findings.borrow().is_empty() {
                match check(&daemon, &dockerd, (!is_new).then_some(&open)).await {
                    Ok(names) => (checked, open) = (Some(dockerd.id), names),
                    // Other checks report an Engine that does not respond, and settings that cannot be read.
                    Err(error) => tracing::debug!(error = format!("{error:#}"), "check Docker's survivors"),
                }
            }
        }
        timer_grid::sleep(POLL_INTERVAL).await;
    }
}

/// Publishes the findings about the containers in `names`, or about all. Returns those that are still undecided.
async fn check(daemon: &Daemon, dockerd: &Process, names: Option<&[String]>) -> anyhow::Result<Vec<String>> {
    let engine = &daemon.context.engine;
    let info = engine.info().await?;
    let mut survivors = Vec::new();
    match names {
        None => survivors = engine.running_containers().await?,
        Some(names) => {
            for name in names {
                survivors.extend(engine.running_container(name).await?);
            }
        }
    }
    in_place(|| survivors.retain(|container| dockerd.is_younger_than(container.pid)));
    let facts = Facts {
        engine_version: info.description.engine_version,
        has_live_restore: info.live_restore,
        owns_live_restore: in_place(Marker::current) == Marker::On,
        uptime: dockerd.uptime()?,
        settings: in_place(|| dockerd.start_settings())?,
        bridge_address: engine.bridge_gateway().await?,
        survivors,
    };
    let assignments = match &*daemon.state.borrow() {
        State::Member(channels) => channels.desired.borrow().assignments.clone(),
        _ => Arc::default(),
    };
    daemon
        .survivor_findings
        .send_replace(findings(&facts, &assignments));
    let undecided = (facts.survivors.iter()).filter(|one| is_undecided(&facts, &assignments, one));
    Ok(undecided.map(|one| one.name.clone()).collect())
}
