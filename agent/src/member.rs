//! Starts and stops everything that runs while this node is in a swarm. Sets the delay between attempts to start the network, and the
//! default `--data-path-port`.
//!
//! Each part is a task, and they talk by channels:
//!
//! | task | reads | writes |
//! |---|---|---|
//! | session | its managers, `Statuses`, applied index, description, `Duty` | ledger, `Desired`, managers, `Link` |
//! | reconciler | `Desired`, network, Docker's events | `Statuses`, description |
//! | description | the Engine's events and plugins | description |
//! | local networks | the kernel's routes | the list that the session reports |
//! | network bring-up | `Desired`, `Statuses` | network |
//! | attachments | `Desired`, Docker's events | (asks the managers) |
//! | autostart | `Desired`, network | (starts containers) |
//! | search | `Link`, `Desired`, network | managers |
//! | metrics | `Desired`, and whatever they are about | why nobody can read them |
//! | certificates, alerts | the manager's state and leader | (asks the managers) |
//! | live page | the manager's state | whether it is served |
//! | role | `Desired`, identity, the manager's state | identity, the manager, `Duty` |

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use role::Running;
use skep_control::ca::{Identity, UnlockKey};
use skep_control::manager::Manager;
use skep_control::rpc::channel::Credentials;
use skep_control::rpc::client::{Hello, NodeClient, SessionConfig};
use skep_control::run::RunningManager;
use skep_swarm::model::{Managers, NodeDescription};
use tokio::sync::{Mutex, watch};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::alerts;
use crate::certificates;
use crate::common::{Common, Duty, Link, View};
use crate::core::backoff::Backoff;
use crate::core::causes::chain;
use crate::core::desired::Desired;
use crate::finder::Finder;
use crate::ingress::core::ended::ended;
use crate::io::local_networks;
use crate::io::seen::SeenFile;
use crate::logs::Logs;
use crate::metrics;
use crate::network::{self, Leftover, Network, NetworkConfig};
use crate::reconciler::{self, Statuses};
use crate::session;
use crate::storage::Storage;
use crate::ui;
use crate::visits::Visits;

mod attachments;
mod autostart;
mod description;
mod role;
mod search;

/// What a membership begins with.
pub struct Start {
    pub identity: Identity,
    /// As last known.
    pub managers: Managers,
    /// Of a manager that runs already.
    pub running: Option<RunningManager>,
    /// Raft id of the manager that has yet to be started again.
    pub stored: Option<u64>,
    /// What the stored keys are locked with.
    pub lock: Option<UnlockKey>,
    /// Routable address of this node, without port.
    pub address: String,
    /// `host:port` of its manager, if it is or becomes one.
    pub advertise: String,
    pub data_path_address: String,
    pub description: Option<NodeDescription>,
    /// From the ledger, or empty.
    pub desired: Desired,
}

/// A running membership.
pub struct Member {
    view: View,
    running: Running,
    shutdown: CancellationToken,
    tasks: JoinSet<()>,
    /// Writes to the state directory that the tasks have begun.
    writes: TaskTracker,
    leftover: Leftover,
    first_lock: Option<UnlockKey>,
}

/// The writing ends of what the tasks tell each other.
struct Channels {
    identity: watch::Sender<Identity>,
    manager: watch::Sender<Option<Arc<Manager>>>,
    managers: watch::Sender<Managers>,
    desired: watch::Sender<Desired>,
    network: watch::Sender<Option<Arc<Network>>>,
    statuses: watch::Sender<Statuses>,
    description: watch::Sender<Option<NodeDescription>>,
    local_networks: watch::Sender<Vec<String>>,
    link: watch::Sender<Link>,
    network_error: watch::Sender<String>,
    storage_problem: watch::Sender<String>,
    engine_problem: watch::Sender<String>,
    duty: watch::Sender<Duty>,
    metrics_problem: watch::Sender<String>,
    writes: TaskTracker,
}

impl Member {
    pub fn start(common: &Common, start: Start) -> Member {
        let shutdown = CancellationToken::new();
        let writes = TaskTracker::new();
        let mut desired = start.desired;
        desired.node_id.clone_from(&start.identity.node_id);
        let hello = Hello {
            description: start.description.clone(),
            address: start.address.clone(),
            data_path_address: start.data_path_address.clone(),
            message: String::new(),
            newest_level: common.newest_level,
            seen: SeenFile::new(&common.state_dir, writes.clone()).load(),
            is_unable: false,
            reach: None,
            held: None,
        };
        let is_new = desired.items.is_empty();
        let told = start.description.as_ref().map(|d| d.local_networks.clone());
        let duty = Duty {
            is_starting: start.stored.is_some(),
            error: String::new(),
        };
        let channels = Channels {
            identity: watch::Sender::new(start.identity.clone()),
            manager: watch::Sender::new(start.running.as_ref().map(|r| Arc::new(r.manager.clone()))),
            managers: watch::Sender::new(start.managers),
            desired: watch::Sender::new(desired),
            network: watch::Sender::new(None),
            statuses: watch::Sender::new(Statuses::default()),
            description: watch::Sender::new(start.description),
            local_networks: watch::Sender::new(told.unwrap_or_default()),
            link: watch::Sender::new(Link::default()),
            network_error: watch::Sender::new(String::new()),
            storage_problem: watch::Sender::new(String::new()),
            engine_problem: watch::Sender::new(String::new()),
            duty: watch::Sender::new(duty),
            metrics_problem: watch::Sender::new(String::new()),
            writes: writes.clone(),
        };
        let credentials = Credentials {
            identity: channels.identity.subscribe(),
            managers: channels.managers.subscribe(),
            clock: common.clock.clone(),
        };
        let view = View {
            node_id: start.identity.node_id,
            cluster_id: start.identity.cluster_id,
            address: start.address,
            data_path_address: start.data_path_address,
            manager: channels.manager.subscribe(),
            client: Arc::new(NodeClient::new(credentials.clone())),
            finder: Finder {
                credentials: credentials.clone(),
                managers: channels.managers.clone(),
                manager: channels.manager.subscribe(),
            },
            managers: channels.managers.subscribe(),
            desired: channels.desired.subscribe(),
            network: channels.network.subscribe(),
            statuses: channels.statuses.subscribe(),
            link: channels.link.subscribe(),
            network_error: channels.network_error.subscribe(),
            storage_problem: channels.storage_problem.subscribe(),
            duty: channels.duty.subscribe(),
            metrics_problem: channels.metrics_problem.subscribe(),
            local_networks: channels.local_networks.subscribe(),
        };
        let running: Running = Arc::new(Mutex::new(start.running));
        let seat = Seat {
            running: running.clone(),
            stored: start.stored,
            lock: start.lock.clone(),
            is_new,
        };
        let client = SessionConfig { credentials, hello };
        let tasks = spawn(common, &view, channels, client, seat, start.advertise, &shutdown);
        Member {
            view,
            running,
            shutdown,
            tasks,
            writes,
            leftover: common.leftover(),
            first_lock: start.lock,
        }
    }

    /// What the stored keys were locked with when the membership began.
    pub fn first_lock(&self) -> Option<UnlockKey> {
        self.first_lock.clone()
    }

    pub fn view(&self) -> &View {
        &self.view
    }

    /// Ends the tasks, reconciler included; the network goes on.
    pub async fn quiesce(mut self) -> Member {
        self.shutdown.cancel();
        while let Some(ended) = self.tasks.join_next().await {
            if let Err(error) = ended {
                tracing::error!(%error, "a task of the membership");
            }
        }
        self
    }

    /// Ends everything. Containers go on running. `remove`: kernel objects and local networks go too; otherwise they go
    /// on forwarding. Collects errors as texts and goes on.
    pub async fn stop(self, remove: bool) -> Vec<String> {
        let quiet = self.quiesce().await;
        let mut errors = Vec::new();
        let network = quiet.view.network.borrow().clone();
        match network {
            Some(network) => errors.extend(network.stop(remove).await.err().map(|e| chain(&e))),
            // It may have come up in part, or be there from before.
            None if remove => errors.extend(quiet.leftover.remove().await.iter().map(|e| chain(e))),
            None => {}
        }
        let running = quiet.running.lock().await.take();
        if let Some(running) = running {
            running.stop().await;
        }
        if remove {
            // The state directory is emptied next. A ledger that is written after that would block the next init or join.
            quiet.writes.close();
            quiet.writes.wait().await;
        }
        errors
    }
}

/// How the node stands in the swarm: its place among the managers, if it has one.
struct Seat {
    running: Running,
    stored: Option<u64>,
    lock: Option<UnlockKey>,
    /// The node has just joined.
    is_new: bool,
}

fn spawn(
    common: &Common,
    view: &View,
    channels: Channels,
    client: SessionConfig,
    seat: Seat,
    advertise: String,
    shutdown: &CancellationToken,
) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    tasks.spawn(until(
        shutdown.clone(),
        local_networks::run(channels.local_networks),
    ));
    tasks.spawn(reconciler::run(reconciler::Setup {
        engine: common.engine.clone(),
        files: common.files.clone(),
        sockets: common.sockets(),
        gateway: common.gateway.clone(),
        desired: channels.desired.subscribe(),
        network: channels.network.subscribe(),
        network_error: view.network_error.clone(),
        statuses: channels.statuses,
        engine_problem: channels.engine_problem.clone(),
        description: channels.description.clone(),
        shutdown: shutdown.clone(),
    }));
    let described = description::run(common.engine.clone(), channels.description.clone());
    tasks.spawn(until(shutdown.clone(), described));
    tasks.spawn(session::run(session::Setup {
        client,
        storage: Storage::new(
            &common.state_dir,
            channels.storage_problem,
            channels.writes.clone(),
        ),
        seen: SeenFile::new(&common.state_dir, channels.writes),
        storage_problem: view.storage_problem.clone(),
        network_error: view.network_error.clone(),
        engine_problem: channels.engine_problem.subscribe(),
        duty: view.duty.clone(),
        metrics_problem: view.metrics_problem.clone(),
        statuses: view.statuses.clone(),
        network: channels.network.subscribe(),
        description: channels.description.subscribe(),
        local_networks: view.local_networks.clone(),
        manager: channels.manager.subscribe(),
        advertise,
        desired: channels.desired,
        managers: channels.managers,
        link: channels.link,
        logs: Logs::new(
            common.engine.socket().to_path_buf(),
            view.client.clone(),
            shutdown.clone(),
        ),
        visits: Visits::new(view.client.clone(), common.visits.clone(), shutdown.clone()),
        shutdown: shutdown.clone(),
    }));
    let attachments = attachments::run(common.engine.clone(), view.client.clone(), view.desired.clone());
    tasks.spawn(until(shutdown.clone(), attachments));
    let autostart = autostart::run(common.engine.clone(), view.desired.clone(), view.network.clone());
    tasks.spawn(until(shutdown.clone(), autostart));
    tasks.spawn(until(shutdown.clone(), search::run(view.clone())));
    let certificates = certificates::run(
        view.node_id.clone(),
        channels.manager.subscribe(),
        common.clock.clone(),
    );
    tasks.spawn(until(shutdown.clone(), certificates));
    let source = metrics::Source {
        common: common.clone(),
        view: view.clone(),
        identity: channels.identity.subscribe(),
        counters: Mutex::default(),
    };
    let metrics = metrics::run(source, channels.metrics_problem);
    tasks.spawn(until(shutdown.clone(), metrics));
    let identity = channels.identity.subscribe();
    let alerts = alerts::run(common.clone(), view.node_id.clone(), channels.manager.subscribe());
    tasks.spawn(until(shutdown.clone(), alerts));
    let ui = ui::run(
        channels.manager.subscribe(),
        common.socket.clone(),
        common.ui.clone(),
        common.clock.clone(),
    );
    tasks.spawn(until(shutdown.clone(), ui));
    let role = role::run(role::Setup {
        state_dir: common.state_dir.clone(),
        client: view.client.clone(),
        identity: channels.identity,
        desired: view.desired.clone(),
        managers: view.managers.clone(),
        manager: channels.manager,
        running: seat.running,
        stored: seat.stored,
        duty: channels.duty,
        lock: seat.lock,
        clock: common.clock.clone(),
        is_unsaved: false,
        storage_problem: view.storage_problem.clone(),
        shutdown: shutdown.clone(),
    });
    tasks.spawn(role);
    let up = network_up(
        common.clone(),
        identity,
        view.desired.clone(),
        view.statuses.clone(),
        channels.network,
        channels.network_error,
        seat.is_new,
    );
    tasks.spawn(until(shutdown.clone(), up));
    tasks
}

async fn until(shutdown: CancellationToken, work: impl Future<Output = ()>) {
    tokio::select! {
        () = work => {}
        () = shutdown.cancelled() => {}
    }
}

/// Starts the network as soon as the items say who this node is, and feeds it from then on.
async fn network_up(
    common: Common,
    identity: watch::Receiver<Identity>,
    mut desired: watch::Receiver<Desired>,
    mut statuses: watch::Receiver<Statuses>,
    network: watch::Sender<Option<Arc<Network>>>,
    error: watch::Sender<String>,
    is_new: bool,
) {
    let feed = watch::Sender::new(network::Feed::default());
    let mut backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(15));
    let mut started = false;
    common.driver.set_obstacle(None);
    let mut going_down = common.is_going_down.subscribe();
    loop {
        let is_going_down = *going_down.borrow_and_update();
        let now = desired.borrow_and_update().clone();
        let next = network::Feed {
            items: now.items.clone(),
            index: now.index,
            ended: Arc::new(ended(&now.items, &statuses.borrow_and_update(), is_going_down)),
        };
        feed.send_if_modified(|fed| {
            // Most reports of tasks change nothing here.
            let is_new =
                fed.index != next.index || fed.ended != next.ended || !Arc::ptr_eq(&fed.items, &next.items);
            if is_new {
                *fed = next;
            }
            is_new
        });
        let mut pause = None;
        if !started && let Some(config) = network_config(&common, &identity, &now, is_new) {
            match network::start(config, common.driver.clone(), feed.subscribe()).await {
                Ok(up) => {
                    started = true;
                    common.driver.set_obstacle(None);
                    error.send_replace(String::new());
                    network.send_replace(Some(Arc::new(up)));
                }
                Err(failure) => {
                    let text = chain(&failure);
                    tracing::error!(error = %text, "the network of this node does not come up");
                    common.driver.set_obstacle(Some(text.clone()));
                    error.send_replace(text);
                    pause = Some(backoff.next(rand::random()));
                }
            }
        }
        let waited = async {
            match pause {
                Some(pause) => tokio::time::sleep(pause).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            changed = desired.changed() => if changed.is_err() {
                // The session ended: this task is cancelled with it.
                std::future::pending::<()>().await;
            },
            // Its writer ends with the whole membership.
            Ok(()) = statuses.changed() => {}
            Ok(()) = going_down.changed() => {}
            () = waited => {}
        }
    }
}

/// What the network needs to know, once the items say it.
fn network_config(
    common: &Common,
    identity: &watch::Receiver<Identity>,
    desired: &Desired,
    is_new: bool,
) -> Option<NetworkConfig> {
    let swarm = desired.items.swarm.as_ref()?;
    let data_path_address: IpAddr = desired.underlay_of(&swarm.self_node_id)?.parse().ok()?;
    Some(NetworkConfig {
        state_dir: common.state_dir.clone(),
        run_dir: common.run_dir(),
        pin_dir: common.pin_dir.clone(),
        engine: common.engine.clone(),
        gateway: common.gateway.clone(),
        hook: common.hook,
        memory: common.memory,
        data_path_address,
        self_index: swarm.self_index,
        is_new,
        data_path_port: u16::try_from(swarm.data_path_port)
            .ok()
            .filter(|p| *p != 0)
            .unwrap_or(4789),
        ingress_hook: common.ingress_hook.clone(),
        identity: identity.clone(),
    })
}
