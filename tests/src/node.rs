//! One node of a test cluster, with its dockerd (`daemon.json`) and agent. Starts, restarts, kills and
//! disconnects the node. Also sets the timeout for docker commands, which `node/commands.rs` runs.

mod clock;
mod commands;
mod disk;
mod packet_loss;
mod progress;

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::Ipv4Addr;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use nix::sys::signal::{Signal, kill};
use nix::sys::stat::Mode;
use nix::unistd::{Pid, mkfifo};
use parking_lot::Mutex;
use serde_json::json;

use crate::engine::Engine;
use crate::namespaces::Namespaces;
use crate::runs::{Process, Run};
use crate::{client, network, wait};

/// A docker command that takes longer than this is a failure.
pub const COMMAND_TIMEOUT: Duration = Duration::from_secs(120);
const START_TIMEOUT: Duration = Duration::from_secs(120);

/// What all nodes of a cluster have in common.
pub struct Settings {
    pub run: Arc<Run>,
    pub testbox: PathBuf,
    pub images: PathBuf,
    /// The `skep` binary. Without one, a node runs only dockerd.
    pub agent: Option<PathBuf>,
    pub engine: Engine,
    /// dockerd's live-restore, which its own Swarm mode refuses.
    pub live_restore: bool,
    /// The nodes outlive this process.
    pub detached: bool,
    /// Each node has a disk and a clock of its own, see `node/disk.rs` and `node/clock.rs`.
    pub own_hardware: bool,
    pub logs: PathBuf,
}

struct RunningState {
    space: Arc<Namespaces>,
    dockerd: Child,
    agent: Option<Child>,
}

/// A test node. It can be killed and started again.
pub struct Node {
    number: usize,
    name: String,
    address: Ipv4Addr,
    directory: PathBuf,
    settings: Arc<Settings>,
    switch: Arc<Namespaces>,
    live: Mutex<Option<RunningState>>,
    agent_options: Mutex<Vec<String>>,
}

impl Node {
    pub(crate) fn new(number: usize, settings: Arc<Settings>, switch: Arc<Namespaces>) -> Self {
        let name = format!("node{number}");
        Self {
            number,
            directory: settings.run.directory.join(&name),
            address: network::node_address(number),
            name,
            settings,
            switch,
            live: Mutex::new(None),
            agent_options: Mutex::new(Vec::new()),
        }
    }

    /// The node's number, starting at 1.
    pub fn number(&self) -> usize {
        self.number
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn address(&self) -> Ipv4Addr {
        self.address
    }

    /// Returns the agent's socket as a DOCKER_HOST value. In a cluster without agents, returns the Engine's
    /// socket.
    pub fn docker_host(&self) -> String {
        match self.settings.agent {
            Some(_) => format!("unix://{}/docker.sock", self.directory.display()),
            None => self.engine_host(),
        }
    }

    /// Returns the socket of the node's own Docker Engine, which bypasses the agent.
    pub fn engine_host(&self) -> String {
        format!("unix://{}/engine.sock", self.directory.display())
    }

    /// Switches the node on: namespaces, cable, dockerd, images, agent.
    pub fn start(&self) -> Result<()> {
        self.start_inner()
            .with_context(|| format!("start of {}{}", self.name, self.log_tails()))
    }

    fn start_inner(&self) -> Result<()> {
        let space = Arc::new(self.start_space()?);
        self.settings.run.add_process(space.init())?;
        if self.settings.own_hardware {
            self.mount_disk(&space)?;
            self.install_clock(&space)?;
        }
        network::plug_in(&self.switch, &space, self.address)?;
        network::unplug_on_death(
            &self.switch,
            &self.settings.testbox,
            &self.name,
            &self.liveness_pipe(),
        )?;
        // The agent starts before dockerd, as in the systemd unit. A dockerd that finds Skep's containers
        // waits half a minute for their network driver.
        let agent = self.settings.agent.is_some().then(|| self.spawn_agent(&space));
        let agent = agent.transpose()?;
        let has_agent = agent.is_some();
        let dockerd = self.spawn_dockerd(&space)?;
        *self.live.lock() = Some(RunningState {
            space,
            dockerd,
            agent,
        });
        self.wait_for("dockerd", &self.directory.join("engine.sock"))?;
        let images = self.settings.images.display().to_string();
        self.engine(&["load", "--quiet", "--input", &images])?.ok()?;
        if has_agent {
            self.wait_for("agent", &self.directory.join("docker.sock"))?;
        }
        Ok(())
    }

    fn spawn_dockerd(&self, space: &Namespaces) -> Result<Child> {
        // A test can write further options to the file `flags`.
        let script =
            "exec dockerd --config-file /etc/docker/daemon.json $(cat /etc/docker/flags 2>/dev/null)";
        let arguments = ["sh", "-c", script];
        self.spawn(space, "dockerd", &arguments.map(String::from))
    }

    /// Restarts dockerd like `systemctl restart docker`. Its containers stop, unless the node has
    /// live-restore.
    pub fn restart_dockerd(&self) -> Result<()> {
        self.without_dockerd(|| Ok(()))
    }

    /// Like [`Self::restart_dockerd`], but runs `work` while dockerd is down.
    pub fn without_dockerd(&self, work: impl FnOnce() -> Result<()>) -> Result<()> {
        self.end_dockerd_during(Signal::SIGTERM, work)
    }

    /// Ends dockerd by `signal`, does `work`, and starts dockerd again.
    pub fn end_dockerd_during(&self, signal: Signal, work: impl FnOnce() -> Result<()>) -> Result<()> {
        let dockerd = self.dockerd()?;
        kill(Pid::from_raw(dockerd.pid), signal)
            .with_context(|| format!("{signal} to the dockerd of {}", self.name))?;
        // The lock is free while this function waits, so that other threads can stop and start the agent.
        wait::until("the end of dockerd", COMMAND_TIMEOUT, || {
            Ok(self
                .live
                .lock()
                .as_mut()
                .context("node is off")?
                .dockerd
                .try_wait()?)
        })?;
        let done = work();
        let dockerd = self.spawn_dockerd(&*self.space()?)?;
        self.live.lock().as_mut().context("node is off")?.dockerd = dockerd;
        // The old socket file still exists, so only a response shows that dockerd is up.
        wait::until("a response from dockerd", START_TIMEOUT, || {
            Ok(self.engine(&["version"])?.success().then_some(()))
        })?;
        done
    }

    /// Restarts dockerd with `userns-remap`: root in its containers is then this user and this group of the
    /// node.
    pub fn remap_users(&self, uid: u32, gid: u32) -> Result<()> {
        let script = format!(
            r#"set -e; cd /etc/docker; echo daemon:{uid}:65536 > subuid; echo daemon:{gid}:65536 > subgid
            mount --bind subuid /etc/subuid; mount --bind subgid /etc/subgid
            sed -i '1a "userns-remap": "daemon",' daemon.json"#
        );
        self.without_dockerd(|| self.exec(&["sh", "-c", &script])?.ok().map(drop))?;
        // Each mapping has images of its own.
        let images = self.settings.images.display().to_string();
        self.engine(&["load", "--quiet", "--input", &images])?
            .ok()
            .map(drop)
    }

    fn start_space(&self) -> Result<Namespaces> {
        let data = self.settings.run.data()?.join(&self.name);
        let etc = data.join("etc");
        for directory in [&self.directory, &etc, &data.join("docker"), &data.join("skep")] {
            fs::create_dir_all(directory).with_context(|| format!("create {}", directory.display()))?;
        }
        self.write_etc(&etc)?;
        let line = self.liveness_pipe();
        if !line.exists() {
            mkfifo(&line, Mode::S_IRUSR | Mode::S_IWUSR).with_context(|| line.display().to_string())?;
        }
        let mut arguments = vec![
            "--run".to_string(),
            self.directory.display().to_string(),
            "--cable".to_string(),
            line.display().to_string(),
        ];
        let mut bind = |from: PathBuf, to: &str| -> Result<()> {
            self.settings.run.mount_point(Path::new(to))?;
            arguments.extend(["--bind".to_string(), format!("{}:{to}", from.display())]);
            Ok(())
        };
        bind(data.join("docker"), "/var/lib/docker")?;
        bind(data.join("skep"), "/var/lib/skep")?;
        bind(etc.join("docker"), "/etc/docker")?;
        for file in ["hostname", "hosts", "resolv.conf"] {
            // A machine may lack the file, and must not get a directory in its place.
            if Path::new("/etc").join(file).symlink_metadata().is_ok() {
                arguments.extend([
                    "--bind".to_string(),
                    format!("{}/{file}:/etc/{file}", etc.display()),
                ]);
            }
        }
        Namespaces::start(
            &self.settings.testbox,
            &self.name,
            &arguments,
            self.settings.detached,
        )
    }

    /// The named pipe that the node's first process holds open.
    fn liveness_pipe(&self) -> PathBuf {
        self.directory.join("life")
    }

    fn write_etc(&self, etc: &Path) -> Result<()> {
        let mut daemon = json!({
            "hosts": ["unix:///var/run/docker.sock", "unix:///run/skep/engine.sock"],
            "data-root": "/var/lib/docker",
            "exec-root": "/run/docker",
            "pidfile": "/run/docker.pid",
            "exec-opts": ["native.cgroupdriver=cgroupfs"],
            "cgroup-parent": format!("/{}/{}", self.settings.run.cgroup()?, self.name),
            "live-restore": self.settings.live_restore,
            // A registry that a test starts. See `testbox registry`.
            "insecure-registries": [format!("{}/32", network::CLIENT_ADDRESS)],
            "log-level": "warn",
            "shutdown-timeout": 5,
            "labels": ["disk=ssd"],
            "node-generic-resources": ["GPU=UUID-1", "GPU=UUID-2", "SSD=3"],
        });
        self.settings.engine.configure(&mut daemon);
        fs::create_dir_all(etc.join("docker"))?;
        fs::write(
            etc.join("docker/daemon.json"),
            serde_json::to_vec_pretty(&daemon)?,
        )?;
        fs::write(etc.join("hostname"), format!("{}\n", self.name))?;
        fs::write(
            etc.join("hosts"),
            format!("127.0.0.1 localhost\n{} {}\n", self.address, self.name),
        )?;
        // The client serves DNS at this address, if a test starts `testbox names` on it.
        fs::write(
            etc.join("resolv.conf"),
            format!("nameserver {}\n", network::OUTSIDE_ADDRESS),
        )?;
        Ok(())
    }

    /// Starts the agent and waits until its socket responds.
    pub fn start_agent(&self) -> Result<()> {
        let space = self.space()?;
        let agent = self.spawn_agent(&space)?;
        self.live.lock().as_mut().context("node is off")?.agent = Some(agent);
        self.wait_for("agent", &self.directory.join("docker.sock"))
    }

    fn spawn_agent(&self, space: &Namespaces) -> Result<Child> {
        let binary = self
            .settings
            .agent
            .as_ref()
            .context("this cluster was built without an agent")?;
        let arguments = [
            binary.display().to_string(),
            "agent".into(),
            "--state-dir".into(),
            "/var/lib/skep".into(),
            "--socket".into(),
            "/run/skep/docker.sock".into(),
            "--docker-socket".into(),
            "/var/run/docker.sock".into(),
        ];
        let clock = match self.settings.own_hardware {
            true => self.with_own_clock()?,
            false => Vec::new(),
        };
        // The agent must not find the registry logins of this machine's user.
        let logins = ["env", "DOCKER_CONFIG=/etc/docker/client"].map(String::from);
        let arguments = [&logins[..], &clock, &arguments, &self.options()?].concat();
        self.spawn(space, "agent", &arguments)
    }

    /// Options that the agent gets from its next start on.
    pub fn set_agent_options(&self, options: &[&str]) -> Result<()> {
        let mut now = self.agent_options.lock();
        *now = options.iter().map(ToString::to_string).collect();
        Ok(())
    }

    fn options(&self) -> Result<Vec<String>> {
        let now = self.agent_options.lock();
        Ok(now.clone())
    }

    /// Returns the agent's process, with its PID on the host.
    pub fn agent(&self) -> Result<Process> {
        let mut live = self.live.lock();
        let agent = live
            .as_mut()
            .and_then(|live| live.agent.as_mut())
            .context("no agent runs")?;
        Process::child_of(agent.id())
    }

    /// Returns dockerd's process, with its PID on the host.
    pub fn dockerd(&self) -> Result<Process> {
        Process::child_of(self.live.lock().as_mut().context("node is off")?.dockerd.id())
    }

    /// Stops the agent with `signal` and waits for it to exit. Containers and packet forwarding continue.
    pub fn stop_agent(&self, signal: Signal) -> Result<()> {
        let agent = self.agent()?;
        kill(Pid::from_raw(agent.pid), signal)
            .with_context(|| format!("{signal} to the agent of {}", self.name))?;
        wait::until("end of the agent", Duration::from_secs(60), || {
            Ok((!agent.is_alive()).then_some(()))
        })?;
        if let Some(mut child) = self.live.lock().as_mut().and_then(|live| live.agent.take()) {
            child.wait()?;
        }
        Ok(())
    }

    /// Stops the agent and starts it again, as an upgrade does.
    pub fn restart_agent(&self) -> Result<()> {
        self.stop_agent(Signal::SIGTERM)?;
        self.start_agent()
    }

    /// Ends everything on the node at once, as a power cut does. Its disk stays.
    pub fn kill(&self) -> Result<()> {
        let live = self.live.lock().take();
        let Some(mut live) = live else {
            bail!("{} is off already", self.name)
        };
        // The switch port is removed, so that a later start can reuse its name.
        network::unplug(&self.switch, &self.name)?;
        live.space.kill()?;
        live.dockerd.wait()?;
        if let Some(mut agent) = live.agent {
            agent.wait()?;
        }
        Ok(())
    }

    /// Cuts the node's power, and returns the Unix time in ms. The link goes down first, because a real host
    /// falls silent, while this kernel closes the connections of killed processes. [`Self::kill`] or
    /// [`Self::revive`] removes the node's switch port.
    pub fn kill_now(&self) -> Result<u128> {
        let init = self.space()?.init();
        let killed_ms = client::unix_ms();
        self.cut()?;
        kill(Pid::from_raw(init.pid), Signal::SIGKILL).with_context(|| format!("kill {}", self.name))?;
        Ok(killed_ms)
    }

    /// Starts a node that was killed, by [`Self::kill_now`] or [`Self::kill`], with the disk it had.
    pub fn revive(&self) -> Result<()> {
        if self.live.lock().is_some() {
            self.kill()?;
        }
        self.start()
    }

    pub fn is_alive(&self) -> bool {
        self.space().is_ok_and(|space| space.init().is_alive())
    }

    /// Pulls the network cable.
    pub fn cut(&self) -> Result<()> {
        network::set_port(&self.switch, &self.name, false)
    }

    /// Puts the cable back. The kernel activates the link in the background, so the next packets may be lost.
    pub fn heal(&self) -> Result<()> {
        network::set_port(&self.switch, &self.name, true)
    }

    /// Cuts the node off behind its switch port: its interface still has a carrier.
    pub fn cut_keeping_carrier(&self) -> Result<()> {
        network::set_bridged(&self.switch, &self.name, false)
    }

    /// Ends [`Self::cut_keeping_carrier`].
    pub fn heal_keeping_carrier(&self) -> Result<()> {
        network::set_bridged(&self.switch, &self.name, true)
    }

    /// Isolated nodes reach all other nodes, but not each other.
    pub fn set_isolated(&self, isolated: bool) -> Result<()> {
        network::set_isolated(&self.switch, &self.name, isolated)
    }

    /// The switch drops what the node sends with a source address that is not its own.
    pub fn filter_sources(&self, filtered: bool) -> Result<()> {
        network::set_source_filter(&self.switch, &self.name, self.address, filtered)
    }

    /// The node's namespaces.
    pub fn space(&self) -> Result<Arc<Namespaces>> {
        let live = self.live.lock();
        live.as_ref()
            .map(|live| Arc::clone(&live.space))
            .with_context(|| format!("{} is off", self.name))
    }

    /// The log of `dockerd` or `agent`.
    pub fn log(&self, program: &str) -> PathBuf {
        self.settings.logs.join(format!("{}-{program}.log", self.name))
    }

    fn spawn(&self, space: &Namespaces, program: &str, arguments: &[String]) -> Result<Child> {
        let log = self.log(program);
        let log = File::options()
            .create(true)
            .append(true)
            .open(&log)
            .with_context(|| format!("open {}", log.display()))?;
        let mut command = space.command(&arguments[0]);
        command
            .args(&arguments[1..])
            .env_remove("DOCKER_HOST")
            .env("PATH", self.settings.engine.search_path()?)
            .envs(self.settings.engine.environment().iter().copied())
            .env("RUST_BACKTRACE", "1")
            .env("RUST_LIB_BACKTRACE", "0");
        command.env(
            "SKEP_LOG",
            std::env::var("SKEP_LOG").unwrap_or_else(|_| "info".to_string()),
        );
        command
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .process_group(0);
        command
            .spawn()
            .with_context(|| format!("start {program} on {}", self.name))
    }

    /// Waits until `GET /_ping` returns 200, or the program ended.
    fn wait_for(&self, program: &str, socket: &Path) -> Result<()> {
        wait::until(&format!("{program} responds"), START_TIMEOUT, || {
            if let Some(live) = self.live.lock().as_mut() {
                let child = if program == "agent" {
                    live.agent.as_mut()
                } else {
                    Some(&mut live.dockerd)
                };
                if let Some(status) = child.map(Child::try_wait).transpose()?.flatten() {
                    // Waiting longer does not help. The caller's next check reports the error.
                    return Ok(Some(Err(anyhow!("{program} ended: {status}"))));
                }
            }
            Ok(ping(socket)?.then_some(Ok(())))
        })?
        .0
    }

    /// The last lines of the node's logs, for errors.
    fn log_tails(&self) -> String {
        let mut text = String::new();
        for program in ["dockerd", "agent"] {
            let log = fs::read_to_string(self.log(program)).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            if !lines.is_empty() {
                let tail = lines[lines.len().saturating_sub(12)..].join("\n  ");
                text.push_str(&format!(
                    "\n{} ends with:\n  {tail}\n",
                    self.log(program).display()
                ));
            }
        }
        text
    }
}

fn ping(socket: &Path) -> Result<bool> {
    let mut stream =
        UnixStream::connect(socket).with_context(|| format!("connect to {}", socket.display()))?;
    stream.set_read_timeout(Some(Duration::from_secs(2)))?;
    stream.write_all(b"GET /_ping HTTP/1.0\r\nHost: docker\r\n\r\n")?;
    let mut response = [0; 12];
    stream.read_exact(&mut response)?;
    Ok(response.ends_with(b" 200"))
}
