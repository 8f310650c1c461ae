//! Debian test machines with systemd and apt, which tests can reboot or power off. Each machine is a
//! systemd-nspawn container on a shared root file system (`machines/rootfs.rs`). The machines use the same
//! switch as the nodes of `cluster.rs`.
//!
//! The machines share the host's kernel. `machines/boot.sh` sets up what systemd lacks in a container.

pub mod rootfs;

use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use parking_lot::Mutex;

use crate::client::Client;
use crate::command::{self, Output};
use crate::namespaces::Namespaces;
use crate::runs::{Process, Run};
use crate::sniffer::Sniffer;
use crate::swarm::Docker;
use crate::{engine, images, network, testbox, wait};

const BOOT: &str = include_str!("machines/boot.sh");
/// The timeout for systemd to start all units. Other machines boot at the same time.
const BOOT_TIMEOUT: Duration = Duration::from_secs(90);
/// Installing a package restarts Docker.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(180);
/// The number of the machine that has only cgroup v2. The others have the host's hierarchies.
const CGROUP_V2_MACHINE: usize = 2;

/// A client and some machines on one switch. Dropping it removes everything.
pub struct Machines {
    pub client: Client,
    pub all: Vec<Machine>,
    run: Arc<Run>,
    pub built_in: Duration,
}

/// One machine.
pub struct Machine {
    number: usize,
    name: String,
    /// The directory with the machine's disk and the harness's data about it.
    directory: PathBuf,
    tree: PathBuf,
    /// The memory limit in bytes. 0 means no limit.
    memory: u64,
    testbox: PathBuf,
    run: Arc<Run>,
    switch: Arc<Namespaces>,
    power: Mutex<Option<RunningState>>,
}

/// The state that exists only while the machine is on.
struct RunningState {
    network: Namespaces,
    container: Child,
    init: Process,
}

impl Machines {
    /// Boots a machine for each of `memory` (bytes; 0: no limit). All of them have Docker and the test
    /// images.
    pub fn boot(memory: &[u64]) -> Result<Self> {
        let start_time = Instant::now();
        let tree = rootfs::make().context("make the tree of files")?;
        let testbox = testbox::build().context("build skep-testbox")?;
        let images = images::archive(&testbox).context("make the test images")?;
        let run = Run::begin("machines")?;
        let result = Self::boot_in(&run, &tree, &testbox, &images, memory, start_time);
        if result.is_err() {
            run.remove()?;
        }
        result
    }

    fn boot_in(
        run: &Arc<Run>,
        tree: &Path,
        testbox: &Path,
        images: &Path,
        memory: &[u64],
        start_time: Instant,
    ) -> Result<Self> {
        let switch = Arc::new(Namespaces::start(testbox, "switch", &[], false)?);
        run.add_process(switch.init())?;
        network::create_bridge(&switch)?;
        let client = Namespaces::start(testbox, "client", &[], false)?;
        run.add_process(client.init())?;
        network::plug_in(&switch, &client, network::CLIENT_ADDRESS)?;
        let data = run.data()?;
        let machine = |(index, memory): (usize, &u64)| Machine {
            number: index + 1,
            name: format!("machine{}", index + 1),
            directory: data.join(format!("machine{}", index + 1)),
            tree: tree.to_path_buf(),
            memory: *memory,
            testbox: testbox.to_path_buf(),
            run: Arc::clone(run),
            switch: Arc::clone(&switch),
            power: Mutex::new(None),
        };
        let mut machines = Self {
            client: Client::new(client, testbox.to_path_buf()),
            all: memory.iter().enumerate().map(machine).collect(),
            run: Arc::clone(run),
            built_in: Duration::ZERO,
        };
        machines.on_all(|machine| {
            machine.start()?;
            machine.put(images, "/root/images.tar")?;
            machine.docker_ok(&["load", "--quiet", "--input", "/root/images.tar"])?;
            if machine.number == CGROUP_V2_MACHINE {
                let version = machine.docker_ok(&["info", "--format", "{{.CgroupVersion}}"])?;
                ensure!(version == "2", "Docker uses cgroup v{version} instead of v2");
            }
            Ok(())
        })?;
        machines.built_in = start_time.elapsed();
        Ok(machines)
    }

    /// Machine `number`, from 1 on.
    pub fn machine(&self, number: usize) -> &Machine {
        &self.all[number - 1]
    }

    /// Starts to count the frames on the switch that contain `marker`.
    pub fn capture(&self, marker: &str) -> Result<Sniffer> {
        let first = self.machine(1);
        Sniffer::start_on(&first.switch, &first.testbox, marker)
    }

    /// Runs `work` on all machines in parallel.
    pub fn on_all<T: Send>(&self, work: impl Fn(&Machine) -> Result<T> + Sync) -> Result<Vec<T>> {
        std::thread::scope(|scope| {
            let started: Vec<_> = self
                .all
                .iter()
                .map(|machine| scope.spawn(|| work(machine).with_context(|| machine.name.clone())))
                .collect();
            let ended = started.into_iter().map(|thread| {
                thread
                    .join()
                    .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
            });
            // All threads finish before the first error is returned.
            ended.collect::<Vec<_>>().into_iter().collect()
        })
    }
}

impl Drop for Machines {
    fn drop(&mut self) {
        if let Err(error) = self.run.remove() {
            eprintln!("the machines were not removed completely: {error:#}");
        }
    }
}

impl Machine {
    pub fn number(&self) -> usize {
        self.number
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn address(&self) -> Ipv4Addr {
        network::node_address(self.number)
    }

    /// Switches the machine on, and waits until it has started all units.
    pub fn start(&self) -> Result<()> {
        fs::create_dir_all(&self.directory).with_context(|| format!("make {}", self.directory.display()))?;
        let network = Namespaces::start(&self.testbox, &self.name, &[], false)?;
        self.run.add_process(network.init())?;
        network::plug_in(&self.switch, &network, self.address())?;
        let console = fs::File::create(self.directory.join("console"))?;
        let mut boot = Command::new("unshare");
        boot.args(["--mount", "--propagation", "private", "sh", "-euc", BOOT, "boot"])
            .args([&self.tree, &self.directory])
            .args([&self.name, &network.netns(), &self.run.cgroup()?])
            .arg(self.memory.to_string())
            .arg((self.number == CGROUP_V2_MACHINE).to_string())
            .stdin(Stdio::null())
            .stdout(console.try_clone()?)
            .stderr(console);
        let mut container = boot.spawn().context("start unshare")?;
        self.run
            .add_process(Process::from_pid(i32::try_from(container.id())?)?)?;
        let found = wait::until("its first process", BOOT_TIMEOUT, || {
            if let Some(status) = container.try_wait()? {
                // The caller's error includes the machine's output.
                return Ok(Some(Err(anyhow!("the machine did not boot: {status}"))));
            }
            // Until systemd runs, processes of the script and of systemd-nspawn come and go.
            let child = Process::child_of(container.id())?;
            let name = fs::read_to_string(format!("/proc/{}/comm", child.pid))?;
            Ok((name.trim() == "systemd").then_some(Ok(child)))
        });
        let init = found
            .and_then(|(init, _)| init)
            .with_context(|| fs::read_to_string(self.directory.join("console")).unwrap_or_default())?;
        self.run.add_process(init)?;
        *self.power.lock() = Some(RunningState {
            network,
            container,
            init,
        });
        wait::until("the end of its boot", BOOT_TIMEOUT, || {
            let state = self.run(&["systemctl", "is-system-running"])?;
            match state.stdout.trim() {
                "running" | "degraded" => Ok(Some(())),
                _ => bail!("{state}"),
            }
        })?;
        Ok(())
    }

    /// Ends everything at once; the disk stays.
    pub fn cut_power(&self) -> Result<()> {
        let power = self.power.lock().take();
        let power = power.with_context(|| format!("{} is off already", self.name))?;
        network::unplug(&self.switch, &self.name)?;
        kill(Pid::from_raw(power.init.pid), Signal::SIGKILL)
            .with_context(|| format!("kill {}", self.name))?;
        self.wait_for_shutdown(power)
    }

    /// Reboots as an administrator would: systemd stops all units in order.
    pub fn reboot(&self) -> Result<()> {
        self.run(&["systemctl", "--no-block", "poweroff"])?.ok()?;
        let power = self.power.lock().take();
        let power = power.with_context(|| format!("{} is off", self.name))?;
        // After 90 s, systemd ends what does not stop by itself.
        wait::until("the end of its units", 2 * BOOT_TIMEOUT, || {
            Ok((!power.init.is_alive()).then_some(()))
        })?;
        network::unplug(&self.switch, &self.name)?;
        self.wait_for_shutdown(power)?;
        self.start()
    }

    fn wait_for_shutdown(&self, mut power: RunningState) -> Result<()> {
        power.container.wait()?;
        power
            .network
            .kill()
            .with_context(|| format!("end of the network of {}", self.name))
    }

    /// Runs a command in the machine, with only the machine's own settings. The command must exit by itself.
    pub fn run(&self, arguments: &[&str]) -> Result<Output> {
        command::run(&mut self.command(arguments)?, COMMAND_TIMEOUT)
    }

    /// Runs a shell script in the machine, and returns its output.
    pub fn sh(&self, script: &str) -> Result<String> {
        self.run(&["sh", "-ec", script])?.ok()
    }

    /// Builds a command that runs in the machine, without starting it.
    pub fn command(&self, arguments: &[&str]) -> Result<Command> {
        let power = self.power.lock();
        let power = power.as_ref().with_context(|| format!("{} is off", self.name))?;
        let mut command = Command::new("nsenter");
        command
            .args(["--target", &power.init.pid.to_string(), "--all", "--"])
            .args(arguments)
            .env_clear()
            .env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin")
            .env("HOME", "/root")
            .env("DEBIAN_FRONTEND", "noninteractive");
        Ok(command)
    }

    /// Replaces dockerd with that of [`Engine::Newest`](crate::engine::Engine::Newest), and restarts Docker. The
    /// machine keeps its containerd and its image store. The previous programs stay beside the new ones, as `*.old`.
    pub fn upgrade_docker(&self) -> Result<()> {
        for name in ["dockerd", "docker-proxy"] {
            self.put(&engine::programs_dir().join(name), "/root/program")?;
            self.sh(&format!(
                "path=$(command -v {name}); mv $path $path.old; install /root/program $path"
            ))?;
        }
        self.sh("systemctl reset-failed docker; systemctl restart docker")
            .map(drop)
    }

    /// Copies a file into the machine.
    pub fn put(&self, from: &Path, to: &str) -> Result<()> {
        let mut command = self.command(&["sh", "-ec", "cat >\"$1\"", "put", to])?;
        let status = command.stdin(fs::File::open(from).with_context(|| from.display().to_string())?);
        let status = status.status()?;
        if !status.success() {
            bail!("copy {} to {}:{to}: {status}", from.display(), self.name);
        }
        Ok(())
    }
}

impl Docker for Machine {
    /// Runs the stock CLI as a user of the machine would, without DOCKER_HOST.
    fn docker(&self, arguments: &[&str]) -> Result<Output> {
        self.run(&[&["docker"], arguments].concat())
    }
}
