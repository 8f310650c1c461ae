//! This node's roles in the leases that make an automatic fail-over safe.
//! `control/orchestrator/src/volume/replication/lease.rs` explains the idea, and `core/` has the rules of
//! both sides.
//!
//! - For its own volumes, the node runs the *fencing watchdog* (`watchdog.rs`), which renews the leases and
//!   freezes the tasks when a lease expires. The watchdog is a separate process, so it also works while the
//!   agent is down. `config.rs` defines the two files that the agent and the watchdog share. `supervisor.rs`
//!   configures and restarts the watchdog.
//! - For the volumes of other nodes, the agent is a witness (`witness_server.rs`).

mod config;
mod core;
mod supervisor;
pub mod watchdog;
mod witness_server;

use std::collections::BTreeMap;
use std::path::PathBuf;

use async_trait::async_trait;
use parking_lot::Mutex;
use skep_common::FileContext;
use skep_common::blocking::in_place;
use skep_model::desired_state::DesiredState;
use skep_model::{LeaseAssignment, ReportLease};
use tokio::process::Child;

use crate::context::NodeContext;
use crate::error::VolumeError;
use crate::local::data_dirs::Store;
use crate::process::volume_command;
use config::{Files, LeaseConfig, WatchdogConfig};

/// Runs while the node is in a swarm.
pub async fn run(context: NodeContext) {
    let host = Node {
        files: Files::new(&context.state_dir, &context.run_dir),
        context: &context,
        child: Mutex::default(),
    };
    tokio::join!(
        supervisor::run(&host, context.desired.clone()),
        witness_server::run(&context)
    );
}

struct Node<'a> {
    context: &'a NodeContext,
    files: Files,
    child: Mutex<Option<Child>>,
}

#[async_trait]
impl supervisor::Host for Node<'_> {
    fn load(&self) -> Result<WatchdogConfig, VolumeError> {
        Ok(in_place(|| self.files.config())?)
    }

    async fn update(&self, desired: &DesiredState, config: &mut WatchdogConfig) -> Result<(), VolumeError> {
        update_config(self.context, &self.files, desired, config).await
    }

    fn ensure_running(&self) -> Result<(), VolumeError> {
        start_watchdog(self.context, &self.files, &mut self.child.lock())
    }

    async fn report(&self, desired: &DesiredState) -> Result<(), VolumeError> {
        report(self.context, &self.files, desired).await
    }
}

/// Updates the watchdog's config. The leases on disk stay unchanged until the managers have sent complete
/// assignments.
async fn update_config(
    context: &NodeContext,
    files: &Files,
    desired: &DesiredState,
    old: &mut WatchdogConfig,
) -> Result<(), VolumeError> {
    let mut new = WatchdogConfig {
        leases: old.leases.clone(),
        ..WatchdogConfig::for_current_version(context.engine.socket())
    };
    if desired.complete {
        new.leases = BTreeMap::new();
        for (id, assignment) in desired
            .assignments
            .leases
            .iter()
            .filter(|(_, assignment)| !assignment.is_witness())
        {
            let assignment = LeaseAssignment {
                is_reported: false,
                ..assignment.clone()
            };
            let same = old
                .leases
                .get(id)
                .filter(|lease| lease.assignment.terms.volumes == assignment.terms.volumes);
            let dirs = match same {
                Some(lease) => Some(lease.dirs.clone()),
                None => volume_dirs(&Store::new(context), &assignment).await?,
            };
            // Keep the lease's old config until all its volumes exist. The watchdog needs the volumes'
            // directories to find the containers.
            let lease = dirs
                .map(|dirs| LeaseConfig { assignment, dirs })
                .or_else(|| old.leases.get(id).cloned());
            new.leases.extend(lease.map(|lease| (id.clone(), lease)));
        }
    }
    if new != *old && !(new.leases.is_empty() && old.leases.is_empty()) {
        in_place(|| files.write_config(&new))?;
        *old = new;
    }
    Ok(())
}

async fn volume_dirs(
    store: &Store,
    assignment: &LeaseAssignment,
) -> Result<Option<Vec<PathBuf>>, VolumeError> {
    let mut dirs = Vec::new();
    for volume in &assignment.terms.volumes {
        dirs.push(store.find(volume).await?.map(|found| found.live));
    }
    Ok(dirs.into_iter().collect())
}

/// Starts the watchdog unless one is running. A watchdog from an earlier run of the agent may still be
/// running.
fn start_watchdog(
    context: &NodeContext,
    files: &Files,
    child: &mut Option<Child>,
) -> Result<(), VolumeError> {
    let is_running = child
        .as_mut()
        .is_some_and(|child| matches!(child.try_wait(), Ok(None)));
    if !is_running && in_place(|| files.lock())?.is_some() {
        let mut command = volume_command("watchdog");
        command.args([&context.state_dir, &context.run_dir]);
        command
            .stdin(std::process::Stdio::null())
            .stdout(std::process::Stdio::null());
        *child = Some(command.spawn().on_file("start", "skep volume watchdog")?);
    }
    Ok(())
}

/// Reports to the managers which epoch of each lease the watchdog enforces (has *armed*), and which leases
/// the witnesses are not renewing.
async fn report(context: &NodeContext, files: &Files, desired: &DesiredState) -> Result<(), VolumeError> {
    let (armed, state) = in_place(|| Ok::<_, VolumeError>((files.armed()?, files.state()?)))?;
    for assignment in desired
        .assignments
        .leases
        .values()
        .filter(|assignment| desired.complete && !assignment.is_witness() && !assignment.is_lost)
    {
        let id = assignment.terms.id.clone();
        let epoch = assignment.terms.epoch;
        let is_expiring = state.expiring.get(&id) == Some(&epoch);
        if is_expiring {
            tracing::warn!(volumes = ?assignment.terms.volumes, "the witnesses do not respond, so the lease for automatic fail-over is given up");
        }
        if is_expiring || !assignment.is_reported && armed.get(&id) == Some(&epoch) {
            let report = ReportLease {
                id,
                epoch,
                node_id: context.node_id.clone(),
                silence: 0,
                is_expiring,
            };
            witness_server::send_report(context, report).await?;
        }
    }
    Ok(())
}
