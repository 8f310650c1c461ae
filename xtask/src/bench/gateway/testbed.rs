//! Starts the gateway, the other proxies, a client and two tasks in network namespaces on one switch. Then
//! sends requests to the proxies. Each proxy runs twice, once with ten routes and once with 5,000.

use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use skep_tests::namespaces::Namespaces;
use skep_tests::network::{self, CLIENT_ADDRESS, node_address};
use skep_tests::runs::{Process, Run};
use skep_tests::{command, testbox, until};

use super::config::{self, ProxyConfig};
use super::workload::{Sample, Workload, parse_durations, parse_response_count};
use super::{mock_agent, resource_usage};
use crate::bench::statistics::{Summary, summarize};
use crate::build_agent;

/// The gateway, followed by the proxies it is compared with.
pub const PROXIES: [&str; 6] = ["gateway", "pingora", "HAProxy", "nginx", "Caddy", "Traefik"];

const ROUTES: [usize; 2] = [10, 5000];
const SMOKE_ROUTES: [usize; 2] = [1, 2];
/// The gateway's ports in its container. The other proxies use the ports that follow.
const HTTP_PORT: u16 = 8080;
const HTTPS_PORT: u16 = 8443;
/// Where the gateway expects its executable and the agent's socket. See `agent/docker/src/gateway_files.rs`.
const PROGRAM_DIR: &str = "/program";
const SHARED_DIR: &str = "/run/skep-gateway";
const TASK_NODES: [usize; 2] = [3, 4];
const LARGE_FILE_SIZE: usize = 1_000_000;
/// A command prefix that raises the open file limit to the hard limit.
const RAISE_FILE_LIMIT: [&str; 4] = ["sh", "-c", "ulimit -n $(ulimit -Hn) && exec \"$@\"", "sh"];
/// The host's OpenSSL configuration may select key exchanges that take ten times as long as those of
/// browsers.
const ENVIRONMENT: [(&str, &str); 1] = [("OPENSSL_CONF", "/dev/null")];
const TIMEOUT: Duration = Duration::from_secs(60);
/// The number of clients at half load. Each has its own connection.
const CLIENTS: f64 = 32.0;

/// The proxies that run beside the gateway.
pub enum Peers {
    None,
    /// Holds the paths of the executables that are not Debian packages.
    Some {
        pingora: PathBuf,
        traefik: Option<PathBuf>,
    },
}

impl Peers {
    pub fn names(&self) -> &'static [&'static str] {
        match self {
            Peers::None => &PROXIES[..1],
            Peers::Some { traefik: None, .. } => &PROXIES[..PROXIES.len() - 1],
            Peers::Some { .. } => &PROXIES,
        }
    }
}

/// One instance of each proxy, all in the same network namespace.
pub struct ProxyGroup {
    pub space: Namespaces,
    host: String,
    proxies: Vec<Process>,
}

pub struct Testbed {
    /// The running proxies, a prefix of [`PROXIES`].
    pub proxy_names: &'static [&'static str],
    smoke: bool,
    run: Arc<Run>,
    client: Namespaces,
    /// The group with few routes, and the group with many.
    pub groups: [ProxyGroup; 2],
    #[expect(dead_code, reason = "dropping them stops the switch and the tasks")]
    others: Vec<Namespaces>,
}

impl Testbed {
    pub fn start(skep: &Path, peers: &Peers, smoke: bool) -> Result<Self> {
        let testbox = testbox::build()?;
        let run = Run::begin("proxies")?;
        // If anything fails from here on, the next run cleans up.
        for path in [PROGRAM_DIR, SHARED_DIR] {
            run.mount_point(Path::new(path))?;
        }
        generate_certificate(&run.directory)?;
        let hosts = [1, 2].map(|number| format!("{} {}\n", node_address(number), host(number, 0)));
        fs::write(run.directory.join("hosts"), hosts.concat())?;
        let start = |name: &str, binds: &[String]| {
            let space = Namespaces::start(&testbox, name, binds, false)?;
            run.add_process(space.init())?;
            anyhow::Ok(space)
        };
        let switch = start("switch", &[])?;
        network::create_bridge(&switch)?;
        let hosts = format!("{}:/etc/hosts", run.directory.join("hosts").display());
        let client = start("client", &["--bind".to_string(), hosts])?;
        network::plug_in(&switch, &client, CLIENT_ADDRESS)?;
        let mut others = Vec::new();
        for number in TASK_NODES {
            let name = format!("task{number}");
            let task = start(&name, &[])?;
            network::plug_in(&switch, &task, node_address(number))?;
            start_task(&task, &run.directory.join(name))?;
            others.push(task);
        }
        let routes = if smoke { SMOKE_ROUTES } else { ROUTES };
        let start_group = |number: usize| {
            let name = format!("proxies{number}");
            let dir = run.directory.join(&name);
            let binds = prepare(&dir, skep)?;
            let space = start(&name, &binds)?;
            network::plug_in(&switch, &space, node_address(number))?;
            ProxyGroup::start(space, number, routes[number - 1], &dir, peers)
        };
        let groups = [start_group(1)?, start_group(2)?];
        others.push(switch);
        let testbed = Self {
            proxy_names: peers.names(),
            smoke,
            run,
            client,
            groups,
            others,
        };
        testbed
            .wait_until_ready()
            .with_context(|| format!("see {}", testbed.run.directory.display()))?;
        Ok(testbed)
    }

    /// Waits until every proxy responds.
    fn wait_until_ready(&self) -> Result<()> {
        for group in &self.groups {
            for (index, side) in self.proxy_names.iter().enumerate() {
                for is_tls in [false, true] {
                    let url = group.url(index, is_tls, "");
                    until(&format!("a response from {side} at {url}"), TIMEOUT, || {
                        let output = self.run_client(&["h2load", "--h1", "-c", "1", "-n", "1", &url])?;
                        Ok(parse_response_count(&output).ok())
                    })?;
                }
            }
        }
        Ok(())
    }

    /// Builds a command that runs in the client's namespaces. `nsenter` execs it without forking.
    pub fn client_command(&self, args: &[impl AsRef<str>]) -> Command {
        let mut command = Command::new("nsenter");
        let mounts = format!("--mount=/proc/{}/ns/mnt", self.client.init().pid);
        command.args([format!("--net={}", self.client.netns()), mounts]);
        command.args(RAISE_FILE_LIMIT).envs(ENVIRONMENT);
        command.args(args.iter().map(AsRef::as_ref));
        command
    }

    fn run_client(&self, args: &[impl AsRef<str>]) -> Result<String> {
        command::run(&mut self.client_command(args), TIMEOUT)?.ok()
    }

    /// Measures the proxies in turn. A smoke run measures all at once, because wrk cannot run for less than a
    /// second.
    pub fn for_each_proxy<T: Send>(&self, measure: impl Fn(usize) -> Result<T> + Sync) -> Result<Vec<T>> {
        let proxies = 0..self.proxy_names.len();
        if !self.smoke {
            return proxies.map(measure).collect();
        }
        let measure = &measure;
        std::thread::scope(|scope| {
            let threads: Vec<_> = proxies.map(|index| scope.spawn(move || measure(index))).collect();
            let results = threads.into_iter().map(|thread| thread.join());
            results
                .map(|result| result.unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
                .collect()
        })
    }

    /// Runs a workload against one proxy for `seconds`.
    pub fn run(&self, workload: &Workload, index: usize, seconds: u64) -> Result<Sample> {
        let group = &self.groups[usize::from(workload.many_routes)];
        let mut client = workload.client_args(seconds, self.smoke);
        client.push(group.url(index, workload.is_tls, workload.path));
        let before = group.cpu_time(index)?;
        let start = Instant::now();
        let mut count = 0;
        while count == 0 || start.elapsed() < Duration::from_secs(seconds) {
            count += parse_response_count(&self.run_client(&client)?)
                .with_context(|| format!("{}, {}", PROXIES[index], workload.name))?;
        }
        Ok(Sample {
            responses: count,
            elapsed: start.elapsed(),
            cpu: group.cpu_time(index)?.saturating_sub(before),
        })
    }

    /// Measures the request latency in microseconds at `rate` requests per second.
    pub fn latency(&self, index: usize, rate: f64, seconds: u64) -> Result<Summary> {
        let log = self.run.directory.join(format!("requests{index}.log"));
        // h2load appends to the log.
        fs::write(&log, "")?;
        let count = (rate * seconds as f64).max(CLIENTS).round();
        // Stagger the clients, so that their requests do not arrive in bursts.
        let client = [
            "h2load".to_string(),
            "--h1".to_string(),
            format!("--clients={CLIENTS}"),
            format!("--requests={count}"),
            format!("--rps={}", rate / CLIENTS),
            "--rate=1".to_string(),
            "--rate-period=1ms".to_string(),
            format!("--log-file={}", log.display()),
            self.groups[0].url(index, false, ""),
        ];
        parse_response_count(&self.run_client(&client)?)
            .with_context(|| format!("{} at half load", PROXIES[index]))?;
        summarize(&parse_durations(&fs::read_to_string(&log)?)).context("h2load has logged nothing")
    }
}

impl Drop for Testbed {
    fn drop(&mut self) {
        if let Err(error) = self.run.remove() {
            eprintln!("the proxies were not removed completely: {error:#}");
        }
    }
}

impl ProxyGroup {
    fn start(space: Namespaces, number: usize, routes: usize, dir: &Path, peers: &Peers) -> Result<Self> {
        let hosts: Vec<String> = (0..routes).rev().map(|site| host(number, site)).collect();
        let config_for = |offset: u16| ProxyConfig {
            hosts: &hosts,
            tasks: TASK_NODES.map(node_address),
            threads: std::thread::available_parallelism().map_or(1, usize::from),
            dir,
            http_port: HTTP_PORT + offset,
            https_port: HTTPS_PORT + offset,
        };
        let pem = fs::read_to_string(dir.join("both.pem"))?;
        let gateway_config = config::feed(&config_for(0), &pem, CLIENT_ADDRESS);
        mock_agent::serve(&dir.join("shared/feed.sock"), &gateway_config)?;
        let (haproxy, map) = config::haproxy(&config_for(2));
        fs::write(dir.join("hosts.map"), map)?;
        let file = |name: &str, text: String| {
            let path = dir.join(name);
            fs::write(&path, text).map(|()| path.display().to_string())
        };
        let haproxy = file("haproxy.cfg", haproxy)?;
        let nginx = file("nginx.conf", config::nginx(&config_for(3)))?;
        let caddy = file("caddy.json", config::caddy(&config_for(4)).to_string())?;
        let (settings, routes) = config::traefik(&config_for(5));
        file("traefik-routes.yml", format!("{routes:#}"))?;
        let settings = file("traefik.yml", format!("{settings:#}"))?;
        let programs = match peers {
            Peers::Some { pingora, traefik } => [Some(pingora), traefik.as_ref()],
            Peers::None => [None; 2],
        };
        let [pingora, traefik] =
            programs.map(|path| path.map_or_else(String::new, |path| path.display().to_string()));
        let arguments = config::pingora(&config_for(1));
        let pingora = Vec::from_iter([&pingora].into_iter().chain(&arguments).map(String::as_str));
        let proxies = [
            &["/program/skep-gateway", "run"][..],
            &pingora,
            &["haproxy", "-db", "-f", &haproxy],
            &["nginx", "-c", &nginx],
            &["caddy", "run", "--config", &caddy],
            &[&traefik, "--configFile", &settings],
        ];
        let wanted = proxies.into_iter().take(peers.names().len());
        let proxies = wanted.map(|args| spawn(&space, dir, args));
        Ok(Self {
            proxies: proxies.collect::<Result<_>>()?,
            host: host(number, 0),
            space,
        })
    }

    pub fn url(&self, index: usize, is_tls: bool, path: &str) -> String {
        let (scheme, port) = if is_tls {
            ("https", HTTPS_PORT)
        } else {
            ("http", HTTP_PORT)
        };
        format!("{scheme}://{}:{}/{path}", self.host, usize::from(port) + index)
    }

    fn cpu_time(&self, index: usize) -> Result<Duration> {
        resource_usage::cpu_time(self.proxies[index].pid)
    }

    /// Returns the proxy's resident memory in MiB.
    pub fn memory(&self, index: usize) -> Result<f64> {
        resource_usage::memory(self.proxies[index].pid)
    }

    /// Counts the proxy's established client connections.
    pub fn connections(&self, index: usize) -> Result<usize> {
        let mut ss = self.space.command("ss");
        ss.args(["--no-header", "--tcp", "--numeric", "state", "established"]);
        ss.arg(format!("sport = :{}", usize::from(HTTP_PORT) + index));
        Ok(command::run(&mut ss, TIMEOUT)?.ok()?.lines().count())
    }
}

/// Returns the host name of a site behind a group of proxies. The benchmark measures site 0.
fn host(group: usize, site: usize) -> String {
    format!("site{site}.place{group}.example.com")
}

/// Populates a group's directory before its proxies start. Returns the arguments for the bind mounts.
fn prepare(dir: &Path, skep: &Path) -> Result<Vec<String>> {
    let program = dir.join("program");
    let shared = dir.join("shared");
    for new in [&program, &shared] {
        fs::create_dir_all(new).with_context(|| format!("create {}", new.display()))?;
    }
    symlink(
        build_agent::companion(skep, "skep-gateway")?,
        program.join("skep-gateway"),
    )?;
    let parent = dir.parent().context("a folder of the run")?;
    for name in ["certificate.pem", "key.pem", "both.pem"] {
        fs::copy(parent.join(name), dir.join(name))?;
    }
    let bind = |from: PathBuf, to: &str| ["--bind".to_string(), format!("{}:{to}", from.display())];
    Ok([bind(program, PROGRAM_DIR), bind(shared, SHARED_DIR)].concat())
}

/// Generates a self-signed ECDSA P-256 certificate for all hosts. The clients do not verify it.
fn generate_certificate(dir: &Path) -> Result<()> {
    let [certificate, key] = ["certificate.pem", "key.pem"].map(|name| dir.join(name));
    let mut openssl = Command::new("openssl");
    openssl
        .args([
            "req",
            "-x509",
            "-newkey",
            "ec",
            "-pkeyopt",
            "ec_paramgen_curve:P-256",
        ])
        .args(["-noenc", "-days", "30", "-subj", "/CN=bench", "-addext"])
        .arg("subjectAltName=DNS:*.place1.example.com,DNS:*.place2.example.com")
        .arg("-out")
        .arg(&certificate)
        .arg("-keyout")
        .arg(&key);
    command::run(&mut openssl, TIMEOUT)?.ok()?;
    let both = [fs::read(certificate)?, fs::read(key)?].concat();
    fs::write(dir.join("both.pem"), both).context("write both.pem")
}

fn start_task(space: &Namespaces, dir: &Path) -> Result<()> {
    fs::create_dir_all(dir)?;
    fs::write(dir.join("large"), vec![b'x'; LARGE_FILE_SIZE])?;
    let path = dir.join("nginx.conf");
    fs::write(&path, config::task(space.name(), dir))?;
    spawn(space, dir, &["nginx", "-c", &path.display().to_string()]).map(drop)
}

/// Starts a program that exits with the namespace. Its output goes to a log file in the directory.
fn spawn(space: &Namespaces, dir: &Path, args: &[&str]) -> Result<Process> {
    let name = args[0].rsplit('/').next().unwrap_or_default();
    let log = File::create(dir.join(format!("{name}.log")))?;
    let mut command = space.command(RAISE_FILE_LIMIT[0]);
    command.args(&RAISE_FILE_LIMIT[1..]).args(args).envs(ENVIRONMENT);
    command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
    let mut child = command.spawn().with_context(|| format!("start {name}"))?;
    let (process, _) = until(&format!("start of {name}"), TIMEOUT, || {
        if let Some(status) = child.try_wait()? {
            bail!("{name}: {status}, see {}", dir.display());
        }
        Ok(Process::child_of(child.id()).ok())
    })?;
    std::thread::spawn(move || child.wait());
    Ok(process)
}
