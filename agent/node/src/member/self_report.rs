//! Copies facts and problems from the node's network and manager into the node's status report
//! (`core/self_report.rs`). Other components write to that report directly. The network and the manager
//! cannot, because they do not depend on the membership code.

use std::collections::BTreeSet;
use std::future::pending;
use std::sync::Arc;

use futures_util::future::{BoxFuture, select_all};
use skep_manager::{ControlError, Manager};
use skep_model::api::finding::{Finding, FindingId};
use skep_model::{NodeDescription, ProviderReport, Unenforced};
use skep_network::Network;
use skep_network::core::problems::{Affected, Problem, unenforced};
use tokio::sync::watch;

use crate::core::self_report::Component;
use crate::state::SelfReporter;

/// Runs until it is dropped.
pub async fn run(
    reporter: SelfReporter,
    description: watch::Receiver<Option<NodeDescription>>,
    manager: watch::Receiver<Option<Arc<Manager>>>,
    network: watch::Receiver<Option<Arc<Network>>>,
) {
    loop {
        let mut changes = Changes::default();
        // `Manager::notice` has no channel that signals a change. So also wake up when the self-report or the
        // Engine's description changes, and read the notice again then.
        changes.read(reporter.subscribe());
        changes.read(description.clone());
        let manager = changes.read(manager.clone());
        let notice = manager.as_ref().and_then(|manager| manager.notice());
        let halted = manager.and_then(|manager| changes.read(manager.halted()));
        let network = changes.read(network.clone());
        reporter.update(|self_report| {
            self_report.set_problems(Component::ManagerData, notice);
            self_report.set_problems(
                Component::Manager,
                halted.map(|reason| ControlError::Halted(reason).to_string()),
            );
            let Some(network) = network else { return };
            let dsr = changes.read(network.spoof_test());
            let connectivity = changes.read(network.connectivity());
            let problems = changes.read(network.problems());
            self_report.unenforced = summarize(&problems, &connectivity.findings);
            self_report.set_problems(Component::Outage, [changes.read(network.outage())]);
            let own = problems.into_iter().filter(|problem| problem.service.is_empty());
            self_report.set_problems(Component::Network, own.map(|problem| problem.text));
            self_report.set_problems(
                Component::Connectivity,
                connectivity.findings.iter().map(Finding::to_line),
            );
            self_report
                .unreachable_nodes
                .clone_from(&connectivity.unreachable);
            self_report.dsr = (dsr.dsr, dsr.text);
            // Other nodes begin to test the path to this node when it has an MTU.
            if changes.read(network.has_started()) {
                self_report.mtu = changes.read(network.mtu());
            }
            if let Some(addresses) = changes.read(network.other_addresses()) {
                self_report.other_addresses = addresses;
            }
            self_report.unreachable_services = changes.read(network.unreachable_services());
            self_report.address_conflicts = changes.read(network.address_conflicts());
            self_report.tunnel_keys = changes.read(network.tunnel()).keys;
            self_report.provider = network.provider().map(|statuses| ProviderReport {
                addresses: changes.read(statuses),
            });
        });
        select_all(changes.0).await;
    }
}

/// Summarizes what the network's problems and the faults between nodes keep from working.
fn summarize(problems: &[Problem], faults: &[Finding]) -> Option<Unenforced> {
    let mut affected: BTreeSet<Affected> = problems
        .iter()
        .flat_map(|problem| &problem.affected)
        .copied()
        .collect();
    if faults.iter().any(|fault| fault.id == FindingId::PeerWireguard) {
        affected.insert(Affected::Encryption);
    }
    unenforced(&affected)
}

/// Futures that complete when a watch channel changes, one for each channel that was read.
#[derive(Default)]
struct Changes(Vec<BoxFuture<'static, ()>>);

impl Changes {
    fn read<T: Clone + Send + Sync + 'static>(&mut self, mut channel: watch::Receiver<T>) -> T {
        let value = channel.borrow_and_update().clone();
        self.0.push(Box::pin(async move {
            if channel.changed().await.is_err() {
                pending().await
            }
        }));
        value
    }
}
