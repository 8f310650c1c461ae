//! Starts the node's network as soon as the assignments identify this node, and then passes updates to the
//! network. Sets the delay between start attempts.

use std::sync::Arc;
use std::time::Duration;

use skep_common::backoff::Backoff;
use skep_common::publish::publish;
use skep_host::core::nat::local_address;
use skep_host::error_format::chain;
use skep_model::desired::DesiredState;
use skep_network::core::connectivity::messages::data_path_port;
use skep_network::floating_ip::core::ended_tasks::ended_task_hashes;
use skep_network::{DesiredNetworkState, NetworkConfig};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::core::condition::Component;
use crate::state::{Common, View};

/// Runs until it is dropped. `is_new`: the node has just joined.
pub async fn run(common: Common, view: View, is_new: bool) {
    let feed = watch::Sender::new(DesiredNetworkState::default());
    let mut backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(15));
    common.driver.set_startup_error(None);
    let mut desired = view.desired.subscribe();
    let mut statuses = view.statuses.subscribe();
    let mut going_down = common.is_shutting_down.subscribe();
    loop {
        let is_going_down = *going_down.borrow_and_update();
        let now = desired.borrow_and_update().clone();
        let next = DesiredNetworkState {
            items: now.items.clone(),
            index: now.index,
            ended_tasks: Arc::new(ended_task_hashes(
                &now.items,
                &statuses.borrow_and_update(),
                is_going_down,
            )),
        };
        feed.send_if_modified(|fed| {
            // Most task status changes do not affect the network.
            let differs = fed.index != next.index
                || fed.ended_tasks != next.ended_tasks
                || !Arc::ptr_eq(&fed.items, &next.items);
            *fed = next;
            differs
        });
        let mut retry_delay = None;
        if view.network().is_none()
            && let Some(config) = config(&common, &view, &now, is_new)
        {
            let started = skep_network::start(config, common.driver.clone(), feed.subscribe()).await;
            let problem = started.as_ref().err().map(|failure| chain(failure));
            if let Some(error) = &problem {
                tracing::error!(error, "the network of this node does not come up");
                retry_delay = Some(backoff.next(rand::random()));
            }
            common.driver.set_startup_error(problem.clone());
            view.set_problem(Component::NetworkStart, problem);
            if let Ok(up) = started {
                view.network.send_replace(Some(Arc::new(up)));
            }
        }
        tokio::select! {
            Ok(()) = desired.changed() => {}
            Ok(()) = statuses.changed() => {}
            Ok(()) = going_down.changed() => {}
            () = sleep(retry_delay.unwrap_or_default()), if retry_delay.is_some() => {}
        }
    }
}

/// Publishes the index that the network has applied, so that the session can report it to the managers.
pub async fn forward_applied_index(view: View) {
    let network = view.wait_for(&view.network, Option::is_some).await.flatten();
    let Some(mut applied) = network.map(|network| network.applied()) else {
        return;
    };
    applied.mark_changed();
    while applied.changed().await.is_ok() {
        publish(&view.applied, *applied.borrow_and_update());
    }
}

/// Without a data plane, all assignments count as applied at once.
pub async fn apply_nothing(view: View) {
    let mut desired = view.desired.subscribe();
    desired.mark_changed();
    while desired.changed().await.is_ok() {
        publish(&view.applied, desired.borrow_and_update().index);
    }
}

/// The network's configuration. Returns `None` until the assignments identify this node.
fn config(common: &Common, view: &View, desired: &DesiredState, is_new: bool) -> Option<NetworkConfig> {
    let swarm = desired.items.swarm.as_ref()?;
    let advertised = desired.underlay_of(&swarm.self_node_id)?.parse().ok()?;
    Some(NetworkConfig {
        state_dir: common.state_dir.clone(),
        run_dir: common.run_dir(),
        pin_dir: common.pin_dir.clone(),
        engine: common.engine.clone(),
        gateway: common.gateway.clone(),
        hook: common.hook,
        memory: common.memory,
        data_path_address: local_address(view.nat, advertised),
        self_index: swarm.self_index,
        is_new,
        data_path_port: data_path_port(&desired.items),
        ingress_hook: common.ingress_hook.clone(),
        identity: view.identity.subscribe(),
    })
}
