//! A simulated host with its agent. The agent is put together as in `agent/node/src/agent.rs`, but has no
//! data plane.

use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use skep_api::{Membership, NodeDaemon};
use skep_docker::gateway_files::GatewayFiles;
use skep_docker::task_files::TaskFiles;
use skep_manager::Clock;
use skep_model::NodeId;
use skep_network::Driver;
use skep_node::daemon::{Daemon, resume};
use skep_node::state::AgentContext;
use skep_sim::SeededRng;
use skep_sim::scheduler::Process;
use tokio::net::UnixListener;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use crate::checks;
use crate::engine::Engine;
use crate::kernel::{self, HostId, files};

/// A file system in memory that only this simulation sees (`main.rs`).
pub const ROOT: &str = "/run";

pub fn ip_of(host: HostId) -> Ipv4Addr {
    Ipv4Addr::new(192, 0, 2, host as u8 + 100)
}

pub struct Host {
    pub id: HostId,
    pub engine: Mutex<Engine>,
    /// The newest level that the installed version knows.
    pub newest_level: AtomicU32,
    /// Held by a fault that stops or pauses the agent.
    pub troubled: tokio::sync::Mutex<()>,
    has_power: AtomicBool,
    agent: Mutex<Option<Arc<Agent>>>,
}

/// One run of the agent.
pub struct Agent {
    pub host: HostId,
    pub process: Process,
    /// Cancelled when the process is dead.
    pub ended: CancellationToken,
    has_lost_power: AtomicBool,
    handles: Arc<Handles>,
}

/// What the test shares with the agent's process.
#[derive(Default)]
struct Handles {
    daemon: OnceLock<Arc<Daemon>>,
    /// Stands for SIGTERM.
    terminate: CancellationToken,
    has_stopped: CancellationToken,
}

impl Agent {
    pub fn has_lost_power(&self) -> bool {
        self.has_lost_power.load(Ordering::Relaxed)
    }

    pub fn api_socket(&self) -> PathBuf {
        run_dir(self.process).join("skep.sock")
    }
}

/// Each run has its own directory, because the sockets of a dead process stay open.
fn run_dir(process: Process) -> PathBuf {
    Path::new(ROOT).join(format!("process{process}"))
}

impl Host {
    pub fn new(id: HostId, newest_level: u32) -> Host {
        let host = Host {
            id,
            engine: Mutex::default(),
            newest_level: newest_level.into(),
            troubled: tokio::sync::Mutex::default(),
            has_power: true.into(),
            agent: Mutex::default(),
        };
        fs::create_dir_all(host.path("state")).unwrap();
        host
    }

    fn path(&self, name: &str) -> PathBuf {
        Path::new(ROOT).join(format!("h{}", self.id)).join(name)
    }

    pub fn engine_socket(&self) -> PathBuf {
        self.path("engine.sock")
    }

    pub fn has_power(&self) -> bool {
        self.has_power.load(Ordering::Relaxed)
    }

    /// `None` while no agent runs. A paused agent counts as running.
    pub fn agent(&self) -> Option<Arc<Agent>> {
        self.agent.lock().clone()
    }

    pub fn membership(&self) -> Option<Membership> {
        Some(self.agent()?.handles.daemon.get()?.membership())
    }

    /// The id of the node, while the host is a worker or a manager.
    pub fn node_id(&self) -> Option<NodeId> {
        match self.membership()? {
            Membership::Worker(member) | Membership::Manager(member, _) => Some(member.node_id),
            _ => None,
        }
    }

    pub fn is_manager(&self) -> bool {
        matches!(self.membership(), Some(Membership::Manager(..)))
    }

    /// Turns the power on, and starts the agent.
    pub fn start(&self) {
        if !self.has_power.swap(true, Ordering::Relaxed) {
            self.engine.lock().is_down = false;
        }
        let handles = Arc::new(Handles::default());
        let state_dir = self.path("state");
        let engine_socket = self.engine_socket();
        let shared = handles.clone();
        let newest_level = self.newest_level.load(Ordering::Relaxed);
        let process = kernel::spawn(self.id, move || {
            let watched = shared.clone();
            let mut runtime = tokio::runtime::Builder::new_multi_thread();
            runtime.on_thread_park(move || checks::after_step(watched.daemon.get()));
            let runtime = runtime.worker_threads(1).enable_all().build().unwrap();
            runtime.block_on(run_agent(state_dir, engine_socket, newest_level, shared));
        });
        *self.agent.lock() = Some(Arc::new(Agent {
            host: self.id,
            process,
            ended: CancellationToken::new(),
            has_lost_power: false.into(),
            handles,
        }));
    }

    /// Stops the agent as `systemctl stop` does.
    pub async fn stop(&self) {
        let agent = self.agent().expect("the agent runs");
        agent.handles.terminate.cancel();
        // systemd's default.
        let stopped = tokio::time::timeout(
            std::time::Duration::from_secs(90),
            agent.handles.has_stopped.cancelled(),
        );
        assert!(stopped.await.is_ok(), "the agent of h{} does not stop", self.id);
        self.kill();
    }

    pub fn kill(&self) {
        self.end_agent();
        self.restore("state");
    }

    pub fn cut_power(&self, rng: &mut SeededRng) {
        self.end_agent().has_lost_power.store(true, Ordering::Relaxed);
        self.has_power.store(false, Ordering::Relaxed);
        self.engine.lock().stop();
        files::cut_power(self.id, &self.path("state"), rng);
        self.restore("state");
    }

    fn end_agent(&self) -> Arc<Agent> {
        let agent = self.agent.lock().take().expect("the agent runs");
        kernel::with(|kernel| kernel.scheduler.kill(agent.process));
        checks::forget(agent.process);
        agent.ended.cancel();
        agent
    }

    /// Keeps a copy of the state directory under a name.
    pub fn save_state_dir(&self, name: &str) {
        files::copy(self.id, &self.path("state"), &self.path(name));
    }

    /// Replaces the state directory by a new copy of the directory with that name.
    pub fn restore(&self, name: &str) {
        files::copy(self.id, &self.path(name), &self.path("new"));
        fs::remove_dir_all(self.path("state")).unwrap();
        fs::rename(self.path("new"), self.path("state")).unwrap();
    }
}

/// Never returns: the process ends when it is killed.
async fn run_agent(state_dir: PathBuf, engine_socket: PathBuf, newest_level: u32, handles: Arc<Handles>) {
    let run_dir = run_dir(kernel::current_process().expect("an agent runs on a host").0);
    fs::create_dir(&run_dir).unwrap();
    let socket = run_dir.join("skep.sock");
    let listener = UnixListener::bind(&socket);
    let relay = UnixListener::bind(run_dir.join("relay.sock"));
    let (visits, from_managers) = mpsc::channel(16);
    let daemon = Daemon::new(AgentContext {
        files: TaskFiles::new(&state_dir, &run_dir),
        pin_dir: run_dir.join("pins"),
        hook: skep_ebpf_loader::Hook::Clsact,
        memory: 1 << 32,
        socket,
        engine: skep_docker::engine::Engine::new(engine_socket.clone()),
        reverse_tunnels: visits,
        gateway: GatewayFiles::new(&state_dir, &run_dir),
        driver: Driver::open(&state_dir, &run_dir).await.unwrap(),
        has_data_plane: false,
        fast_path: true,
        mesh_firewall: skep_host::options::MeshFirewall::Auto,
        flow_history: true,
        max_connections: None,
        floating_ip_hook: None,
        newest_level,
        settings: Arc::default(),
        clock: Clock::default(),
        ui: watch::Sender::default(),
        state_dir,
    });
    handles.daemon.get_or_init(|| daemon.clone());
    let listener = listener.unwrap();
    let relay = relay.unwrap();
    let terminate = handles.terminate.clone();
    let api = skep_api::serve(
        listener,
        relay,
        daemon.clone(),
        engine_socket,
        from_managers,
        terminate,
    );
    // On the runtime's worker, because the checks run when the worker has nothing to do.
    tokio::spawn(async move {
        tokio::join!(api, resume(&daemon, None));
        daemon.shut_down().await;
        assert!(
            !matches!(daemon.membership(), Membership::Inactive),
            "a stopped agent claims to be in no swarm"
        );
        handles.has_stopped.cancel();
    });
    std::future::pending().await
}
