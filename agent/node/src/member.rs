//! Starts and stops everything that runs while this node is in a swarm. Each part is an async task. The tasks
//! communicate through [`MemberChannels`], and each task gets only the channels that it uses.

use std::sync::Arc;

use skep_dashboard::controller;
use skep_host::error_format::chain;
use skep_manager::{Identity, RunningManager, UnlockKey};
use skep_model::desired_state::DesiredState;
use skep_model::{Managers, NodeDescription};
use skep_monitoring::{alerts, health, metrics};
use skep_network::NetworkCleanup;
use tokio::sync::Mutex;
use tokio::task::JoinSet;

use crate::core::self_report::Component;
use crate::image_cleanup::ImageCleanup;
use crate::image_fetcher::ImageFetcher;
use crate::io::{local_networks, nat};
use crate::reverse_tunnel::TunnelOpener;
use crate::service_logs::LogStreamer;
use crate::state::{AgentContext, MemberChannels};
use crate::{reconciler, session, spare_images};

mod anycast;
mod attachment_state;
mod attachment_sync;
mod engine_description;
mod firewall_checks;
mod kept_network;
mod kept_tasks;
mod manager_discovery;
mod network;
mod restart_standalone_containers;
mod role;
mod self_report;
#[cfg(test)]
mod tests;

pub use kept_network::KeptNetwork;

/// The parameters for starting a membership.
pub struct StartParams {
    pub identity: Identity,
    /// The last known managers.
    pub managers: Managers,
    /// This node's manager, if it is already running.
    pub running: Option<RunningManager>,
    /// The Raft id of this node's manager, if that manager has yet to be restarted.
    pub stored_raft_id: Option<u64>,
    /// The unlock key that encrypts the stored keys.
    pub unlock_key: Option<UnlockKey>,
    /// Routable address of this node, without port.
    pub address: String,
    /// The `host:port` of this node's manager, if the node is or becomes one.
    pub advertise: String,
    pub data_path_address: String,
    pub description: Option<NodeDescription>,
    /// The initial desired state. It comes from the assignment cache, or is empty.
    pub desired: DesiredState,
    /// This node's network, if it is already running.
    pub network: Option<KeptNetwork>,
}

/// A running membership.
pub struct Member {
    channels: MemberChannels,
    running: role::SharedManager,
    tasks: JoinSet<()>,
    network_cleanup: NetworkCleanup,
    feeds: network::Feeds,
    initial_unlock_key: Option<UnlockKey>,
}

impl Member {
    pub fn start(context: &AgentContext, start: StartParams) -> Member {
        let mut channels = MemberChannels {
            address: start.address,
            data_path_address: start.data_path_address,
            advertise: start.advertise,
            has_data_plane: context.has_data_plane,
            ..MemberChannels::new(start.identity, start.managers, context.clock.clone())
        };
        if let Some(nat) = nat::load_current(&context.state_dir) {
            channels.set_nat(nat);
        }
        // Until the network is up, report the `other_addresses` that the cached assignments list for this
        // node. Otherwise other nodes would remove these addresses from their network policy.
        if let Some(cached) = start.desired.assignments.peers.get(&channels.node_id) {
            channels
                .reporter()
                .update(|self_report| self_report.other_addresses.clone_from(&cached.other_addresses));
        }
        channels.desired.send_replace(DesiredState {
            node_id: channels.node_id.clone(),
            ..start.desired
        });
        if let Some(description) = &start.description {
            channels
                .reporter()
                .update(|self_report| self_report.local_networks.clone_from(&description.local_networks));
        }
        channels.description.send_replace(start.description);
        channels
            .role_status
            .send_modify(|role| role.is_starting = start.stored_raft_id.is_some());
        let manager = start
            .running
            .as_ref()
            .map(|running| Arc::new(running.manager.clone()));
        channels.manager.send_replace(manager);
        let feeds = start.network.map_or_else(network::Feeds::default, |kept| {
            channels.network.send_replace(Some(kept.network));
            kept.feeds
        });
        let mut member = Member {
            channels,
            running: Arc::new(Mutex::new(start.running)),
            tasks: JoinSet::new(),
            network_cleanup: context.network_cleanup(),
            feeds,
            initial_unlock_key: start.unlock_key,
        };
        member.spawn_all(context, start.stored_raft_id);
        member
    }

    fn spawn_all(&mut self, context: &AgentContext, stored_raft_id: Option<u64>) {
        let channels = self.channels.clone();
        let engine = &context.engine;
        let desired = channels.desired.subscribe();
        let network = channels.network.subscribe();
        let is_new = desired.borrow().assignments.is_empty();
        // The reconciler and the role task are not aborted at shutdown, because some of their steps must not
        // be cut short. They stop by themselves.
        self.tasks.spawn(reconciler::run(reconciler::Setup {
            channels: reconciler::Channels::new(&channels),
            engine: engine.clone(),
            files: context.files.clone(),
            sockets: context.sockets(),
            gateway: context.gateway.clone(),
        }));
        self.tasks.spawn(role::run(role::Setup {
            channels: role::Channels::new(&channels),
            state_dir: context.state_dir.clone(),
            running: self.running.clone(),
            stored_raft_id,
            unlock_key: self.initial_unlock_key.clone(),
            is_unsaved: false,
            newest_level: context.newest_level,
        }));
        let setup = session::Setup {
            channels: session::Channels::new(&channels),
            state_dir: context.state_dir.clone(),
            newest_level: context.newest_level,
            logs: LogStreamer::new(
                engine.socket().to_path_buf(),
                channels.client.clone(),
                channels.shutdown.clone(),
            ),
            tunnels: TunnelOpener {
                client: channels.client.clone(),
                api: context.reverse_tunnels.clone(),
                relays: channels.relays.clone(),
                shutdown: channels.shutdown.clone(),
            },
        };
        self.spawn(session::run(setup, skep_manager::start_session));
        if context.has_data_plane {
            self.spawn(network::run(
                context.clone(),
                network::Channels::new(&channels),
                self.feeds.clone(),
                is_new,
            ));
            self.spawn(network::forward_applied_index(
                network.clone(),
                channels.applied.clone(),
            ));
            self.spawn(anycast::run(anycast::Channels::new(&channels)));
            let reporter = channels.reporter();
            self.spawn(health::watch_disks(context.host_context(), move |disk| {
                reporter.update(|self_report| self_report.full_disk = disk);
            }));
            self.spawn(firewall_checks::run(
                engine.clone(),
                channels.desired.subscribe(),
                channels.reporter(),
            ));
        } else {
            self.spawn(network::apply_nothing(desired.clone(), channels.applied.clone()));
        }
        self.spawn(self_report::run(
            channels.reporter(),
            channels.description.subscribe(),
            channels.manager.subscribe(),
            network.clone(),
        ));
        self.spawn(kept_tasks::run(channels.manager.subscribe(), network.clone()));
        self.spawn(local_networks::run(channels.reporter()));
        self.spawn(engine_description::run(
            engine.clone(),
            channels.description.clone(),
            channels.reporter(),
        ));
        self.spawn(attachment_sync::run(
            engine.clone(),
            channels.client.clone(),
            desired.clone(),
        ));
        self.spawn(attachment_state::run(
            context.driver.clone(),
            channels.client.clone(),
            network.clone(),
            desired.clone(),
        ));
        self.spawn(restart_standalone_containers::run(
            engine.clone(),
            network,
            desired,
        ));
        for controller in skep_volume::controllers(&volume_context(context, &channels)) {
            self.spawn(controller);
        }
        let cleanup = ImageCleanup {
            engine: engine.clone(),
            client: channels.client.clone(),
            desired: channels.desired.subscribe(),
        };
        self.spawn(image_fetcher(context, &channels).remove_unneeded(cleanup.clone()));
        if engine.pulled_images().is_some() {
            self.spawn(spare_images::run(cleanup.clone(), channels.reporter()));
            self.spawn(cleanup.run());
        }
        self.spawn(manager_discovery::run(manager_discovery::Channels::new(
            &channels,
        )));
        self.spawn_cluster_services(context, &channels);
    }

    /// Starts the metrics endpoint, the ACME client, the alerts and the dashboard.
    fn spawn_cluster_services(&mut self, context: &AgentContext, channels: &MemberChannels) {
        let manager = channels.manager.subscribe();
        let reporter = channels.reporter();
        self.spawn(metrics::run(
            context.host_context(),
            channels.node_context(),
            context.driver.clone(),
            move |error| {
                reporter.set_problem(Component::Metrics, error);
            },
        ));
        let clock = &context.clock;
        self.spawn(skep_acme::run(manager.clone(), clock.clone()));
        self.spawn(alerts::run(context.host_context(), channels.node_context()));
        self.spawn(controller::run(
            manager,
            context.socket.clone(),
            context.ui.clone(),
            clock.clone(),
        ));
    }

    /// Runs `work` as a task, and drops it when the membership ends.
    fn spawn(&mut self, work: impl Future<Output = ()> + Send + 'static) {
        let shutdown = self.channels.shutdown.clone();
        self.tasks.spawn(async move {
            shutdown.run_until_cancelled(work).await;
        });
    }

    /// The unlock key that encrypted the stored keys when the membership started.
    pub fn initial_unlock_key(&self) -> Option<UnlockKey> {
        self.initial_unlock_key.clone()
    }

    pub fn channels(&self) -> &MemberChannels {
        &self.channels
    }

    /// Stops the async tasks, including the reconciler. The network keeps running.
    pub async fn quiesce(mut self) -> Member {
        self.channels.shutdown.cancel();
        while let Some(ended) = self.tasks.join_next().await {
            if let Err(error) = ended {
                tracing::error!(error = %chain(&error), "a task of the membership");
            }
        }
        self
    }

    /// Like [`Self::stop`] without `remove`, but the network keeps running. Returns it if it has started.
    pub async fn stop_except_network(self) -> Option<KeptNetwork> {
        let quiesced = self.quiesce().await;
        let running = quiesced.running.lock().await.take();
        if let Some(running) = running {
            running.stop().await;
        }
        KeptNetwork::new(&quiesced.channels, quiesced.feeds.clone())
    }

    /// Stops everything except the containers. With `remove`, also removes kernel objects and local networks;
    /// otherwise they keep forwarding. Continues after errors, and returns them as text.
    pub async fn stop(self, remove: bool) -> Vec<String> {
        let quiesced = self.quiesce().await;
        let mut errors = Vec::new();
        // Take the network out of its channel, because an API request can outlive the membership. Its receiver
        // would keep the tunnel's namespace alive, and with it the ports of WireGuard.
        match quiesced.channels.network.send_replace(None) {
            Some(network) => errors.extend(network.stop(remove).await.err().map(|e| chain(&e))),
            // The network may have started partly, or be left from an earlier run.
            None if remove => errors.extend(quiesced.network_cleanup.remove().await.iter().map(|e| chain(e))),
            None => {}
        }
        let running = quiesced.running.lock().await.take();
        if let Some(running) = running {
            running.stop().await;
        }
        if remove {
            // Wait for pending writes, because the state directory is emptied next. A late write of the
            // assignment cache would block the next init or join.
            quiesced.channels.writes.close();
            quiesced.channels.writes.wait().await;
        }
        errors
    }
}

fn image_fetcher(context: &AgentContext, channels: &MemberChannels) -> ImageFetcher {
    ImageFetcher::new(
        context.engine.socket(),
        channels.client.clone(),
        channels.desired.subscribe(),
    )
}

fn volume_context(context: &AgentContext, channels: &MemberChannels) -> skep_volume::NodeContext {
    skep_volume::NodeContext {
        node_id: channels.node_id.clone(),
        cluster_id: channels.cluster_id.clone(),
        address: channels.address.clone(),
        state_dir: context.state_dir.clone(),
        run_dir: context.run_dir(),
        engine: context.engine.clone(),
        images: Arc::new(image_fetcher(context, channels)),
        clock: context.clock.clone(),
        client: channels.client.clone(),
        identity: channels.identity.subscribe(),
        manager: channels.manager.subscribe(),
        desired: channels.desired.subscribe(),
        statuses: channels.statuses.subscribe(),
        relays: channels.relays.clone(),
        freezing: Arc::default(),
        writes: channels.writes.clone(),
    }
}
