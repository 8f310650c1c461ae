//! Starts the node's network as soon as the assignments identify this node, and then passes updates to the
//! network. Sets the delay between start attempts.

use std::sync::Arc;
use std::time::Duration;

use skep_common::backoff::Backoff;
use skep_common::watch_channel::publish;
use skep_host::core::nat_addresses::{Nat, local_address};
use skep_host::error_format::chain;
use skep_manager::Identity;
use skep_model::desired_state::{DesiredState, Statuses};
use skep_network::connectivity::core::messages::data_path_port;
use skep_network::peers::core::ended_tasks::ended_task_hashes;
use skep_network::peers::core::task_echo::task_processes;
use skep_network::{DesiredNetworkState, Network, NetworkConfig, TlsIdentity};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::core::self_report::Component;
use crate::state::{AgentContext, MemberChannels, SelfReporter};

/// The channels that [`run`] uses.
pub struct Channels {
    nat: Option<Nat>,
    identity: watch::Receiver<Identity>,
    desired: watch::Receiver<DesiredState>,
    statuses: watch::Receiver<Statuses>,
    network: watch::Sender<Option<Arc<Network>>>,
    reporter: SelfReporter,
}

impl Channels {
    pub fn new(all: &MemberChannels) -> Channels {
        Channels {
            nat: all.nat,
            identity: all.identity.subscribe(),
            desired: all.desired.subscribe(),
            statuses: all.statuses.subscribe(),
            network: all.network.clone(),
            reporter: all.reporter(),
        }
    }
}

/// The channels from which the network reads. They must live as long as the network.
#[derive(Clone, Default)]
pub struct Feeds {
    desired: watch::Sender<DesiredNetworkState>,
    identity: watch::Sender<TlsIdentity>,
}

/// Runs until it is dropped. `is_new` means that the node has just joined.
pub async fn run(context: AgentContext, channels: Channels, feeds: Feeds, is_new: bool) {
    let (feed, tls_identity) = (feeds.desired, feeds.identity);
    let mut backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(15));
    context.driver.set_startup_error(None);
    let mut identity = channels.identity.clone();
    let mut desired = channels.desired.clone();
    let mut statuses = channels.statuses.clone();
    let mut self_report = channels.reporter.subscribe();
    loop {
        publish(&tls_identity, to_tls_identity(&identity.borrow_and_update()));
        let is_docker_stopped = self_report.borrow().is_docker_stopped;
        let current = desired.borrow_and_update().clone();
        let local = statuses.borrow_and_update().clone();
        let next = DesiredNetworkState {
            assignments: current.assignments.clone(),
            index: current.index,
            ended_tasks: Arc::new(ended_task_hashes(&current.assignments, &local, is_docker_stopped)),
            task_processes: Arc::new(task_processes(&current.assignments, &local)),
        };
        feed.send_if_modified(|previous| {
            // Most task status changes do not affect the network.
            let differs = previous.index != next.index
                || previous.ended_tasks != next.ended_tasks
                || previous.task_processes != next.task_processes
                || !Arc::ptr_eq(&previous.assignments, &next.assignments);
            *previous = next;
            differs
        });
        let mut retry_delay = None;
        if channels.network.borrow().is_none()
            && let Some(config) = config(&context, &channels, &current, &tls_identity, is_new)
        {
            let started = skep_network::start(config, context.driver.clone(), feed.subscribe()).await;
            let problem = started.as_ref().err().map(|failure| chain(failure));
            if let Some(error) = &problem {
                tracing::error!(error, "the network of this node does not come up");
                retry_delay = Some(backoff.next(rand::random()));
            }
            context.driver.set_startup_error(problem.clone());
            channels.reporter.set_problem(Component::NetworkStart, problem);
            if let Ok(up) = started {
                channels.network.send_replace(Some(Arc::new(up)));
            }
        }
        tokio::select! {
            Ok(()) = identity.changed() => {}
            Ok(()) = desired.changed() => {}
            Ok(()) = statuses.changed() => {}
            _ = self_report.wait_for(|new| new.is_docker_stopped != is_docker_stopped) => {}
            () = sleep(retry_delay.unwrap_or_default()), if retry_delay.is_some() => {}
        }
    }
}

/// Publishes the index that the network has applied, so that the session can report it to the managers.
pub async fn forward_applied_index(
    mut network: watch::Receiver<Option<Arc<Network>>>,
    index: watch::Sender<u64>,
) {
    let network = network
        .wait_for(Option::is_some)
        .await
        .ok()
        .and_then(|up| up.clone());
    let Some(mut applied) = network.map(|network| network.applied()) else {
        return;
    };
    applied.mark_changed();
    while applied.changed().await.is_ok() {
        publish(&index, *applied.borrow_and_update());
    }
}

/// Marks all assignments as applied at once. Used on a node without a data plane.
pub async fn apply_nothing(mut desired: watch::Receiver<DesiredState>, index: watch::Sender<u64>) {
    desired.mark_changed();
    while desired.changed().await.is_ok() {
        publish(&index, desired.borrow_and_update().index);
    }
}

/// The network's configuration. Returns `None` until the assignments identify this node.
fn config(
    context: &AgentContext,
    channels: &Channels,
    desired: &DesiredState,
    identity: &watch::Sender<TlsIdentity>,
    is_new: bool,
) -> Option<NetworkConfig> {
    let swarm = desired.assignments.swarm.as_ref()?;
    let advertised = desired.underlay_of(&swarm.self_node_id)?.parse().ok()?;
    Some(NetworkConfig {
        state_dir: context.state_dir.clone(),
        run_dir: context.run_dir(),
        pin_dir: context.pin_dir.clone(),
        engine: context.engine.clone(),
        gateway: context.gateway.clone(),
        hook: context.hook,
        memory: context.memory,
        data_path_address: local_address(channels.nat, advertised),
        self_index: swarm.self_index,
        is_new,
        data_path_port: data_path_port(&desired.assignments),
        fast_path: context.fast_path,
        mesh_firewall: context.mesh_firewall,
        flow_history: context.flow_history,
        max_connections: context.max_connections,
        floating_ip_hook: context.floating_ip_hook.clone(),
        identity: identity.subscribe(),
    })
}

fn to_tls_identity(identity: &Identity) -> TlsIdentity {
    TlsIdentity {
        cert_pem: identity.cert_pem.clone(),
        key_pem: identity.key_pem.clone(),
    }
}
