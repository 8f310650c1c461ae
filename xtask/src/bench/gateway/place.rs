//! Starts the gateway, the other proxies, a client and two tasks in network namespaces on one switch. Then sends requests to the
//! proxies. Each proxy runs twice, once with ten routes and once with 5,000.

use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use skep_tests::network::{self, CLIENT_ADDRESS, node_address};
use skep_tests::runs::{Process, Run};
use skep_tests::space::Space;
use skep_tests::{command, testbox, until};

use super::configuration::{self, Setting};
use super::work::{Sample, Work, answers, durations};
use super::{cost, feed};
use crate::bench::statistics::{Summary, summarize};

/// The gateway, followed by the proxies it is compared with.
pub const SIDES: [&str; 5] = ["gateway", "HAProxy", "nginx", "Caddy", "Traefik"];

const ROUTES: [usize; 2] = [10, 5000];
const SMOKE_ROUTES: [usize; 2] = [1, 2];
/// The gateway's ports in its container. The other proxies use the ports that follow.
const HTTP: u16 = 8080;
const HTTPS: u16 = 8443;
/// Where the gateway expects its executable and the agent's socket. See `agent/src/gateway/io/files.rs`.
const PROGRAM: &str = "/program";
const SHARED: &str = "/run/skep-gateway";
const TASKS: [usize; 2] = [3, 4];
const LARGE: usize = 1_000_000;
/// A command prefix that raises the open file limit to the hard limit.
const RAISED: [&str; 4] = ["sh", "-c", "ulimit -n $(ulimit -Hn) && exec \"$@\"", "sh"];
/// The host's OpenSSL configuration may select key exchanges that take ten times as long as those of browsers.
const ENVIRONMENT: [(&str, &str); 1] = [("OPENSSL_CONF", "/dev/null")];
const PATIENCE: Duration = Duration::from_secs(60);
/// The number of clients at half load. Each has its own connection.
const CLIENTS: f64 = 32.0;

/// The proxies that run beside the gateway.
pub enum Peers {
    None,
    WithoutTraefik,
    /// Holds the path of the Traefik executable.
    All(PathBuf),
}

impl Peers {
    pub fn sides(&self) -> &'static [&'static str] {
        match self {
            Peers::None => &SIDES[..1],
            Peers::WithoutTraefik => &SIDES[..4],
            Peers::All(_) => &SIDES,
        }
    }
}

/// One instance of each proxy, all in the same network namespace.
pub struct Place {
    pub space: Space,
    host: String,
    proxies: Vec<Process>,
}

pub struct Places {
    /// The running proxies, a prefix of [`SIDES`].
    pub sides: &'static [&'static str],
    smoke: bool,
    run: Arc<Run>,
    client: Space,
    /// The group with few routes, and the group with many.
    pub places: [Place; 2],
    #[expect(dead_code, reason = "dropping them stops the switch and the tasks")]
    others: Vec<Space>,
}

impl Places {
    pub fn start(skep: &Path, peers: &Peers, smoke: bool) -> Result<Self> {
        let testbox = testbox::build()?;
        let run = Run::begin("proxies")?;
        // If anything fails from here on, the next run cleans up.
        for path in [PROGRAM, SHARED] {
            run.mount_point(Path::new(path))?;
        }
        certificate(&run.directory)?;
        let hosts = [1, 2].map(|number| format!("{} {}\n", node_address(number), host(number, 0)));
        fs::write(run.directory.join("hosts"), hosts.concat())?;
        let start = |name: &str, binds: &[String]| {
            let space = Space::start(&testbox, name, binds, false)?;
            run.add_process(space.init())?;
            anyhow::Ok(space)
        };
        let switch = start("switch", &[])?;
        network::switch_on(&switch)?;
        let hosts = format!("{}:/etc/hosts", run.directory.join("hosts").display());
        let client = start("client", &["--bind".to_string(), hosts])?;
        network::plug_in(&switch, &client, CLIENT_ADDRESS)?;
        let mut others = Vec::new();
        for number in TASKS {
            let name = format!("task{number}");
            let task = start(&name, &[])?;
            network::plug_in(&switch, &task, node_address(number))?;
            start_task(&task, &run.directory.join(name))?;
            others.push(task);
        }
        let routes = if smoke { SMOKE_ROUTES } else { ROUTES };
        let place = |number: usize| {
            let name = format!("proxies{number}");
            let folder = run.directory.join(&name);
            let binds = prepare(&folder, skep)?;
            let space = start(&name, &binds)?;
            network::plug_in(&switch, &space, node_address(number))?;
            Place::start(space, number, routes[number - 1], &folder, peers)
        };
        let places = [place(1)?, place(2)?];
        others.push(switch);
        let all = Self {
            sides: peers.sides(),
            smoke,
            run,
            client,
            places,
            others,
        };
        all.wait()
            .with_context(|| format!("see {}", all.run.directory.display()))?;
        Ok(all)
    }

    /// Waits until every proxy responds.
    fn wait(&self) -> Result<()> {
        for place in &self.places {
            for (at, side) in self.sides.iter().enumerate() {
                for is_tls in [false, true] {
                    let url = place.url(at, is_tls, "");
                    until(&format!("a response from {side} at {url}"), PATIENCE, || {
                        let said = self.ask(&["h2load", "--h1", "-c", "1", "-n", "1", &url])?;
                        Ok(answers(&said).ok())
                    })?;
                }
            }
        }
        Ok(())
    }

    /// Builds a command that runs in the client's namespaces. `nsenter` execs it without forking.
    pub fn client(&self, words: &[impl AsRef<str>]) -> Command {
        let mut command = Command::new("nsenter");
        let mounts = format!("--mount=/proc/{}/ns/mnt", self.client.init().pid);
        command.args([format!("--net={}", self.client.netns()), mounts]);
        command.args(RAISED).envs(ENVIRONMENT);
        command.args(words.iter().map(AsRef::as_ref));
        command
    }

    fn ask(&self, words: &[impl AsRef<str>]) -> Result<String> {
        command::run(&mut self.client(words), PATIENCE)?.ok()
    }

    /// Measures the proxies in turn. A smoke run measures all at once, because wrk cannot run for less than a second.
    pub fn for_each_proxy<T: Send>(&self, measure: impl Fn(usize) -> Result<T> + Sync) -> Result<Vec<T>> {
        let proxies = 0..self.sides.len();
        if !self.smoke {
            return proxies.map(measure).collect();
        }
        let measure = &measure;
        std::thread::scope(|scope| {
            let threads: Vec<_> = proxies.map(|at| scope.spawn(move || measure(at))).collect();
            let results = threads.into_iter().map(|thread| thread.join());
            results
                .map(|result| result.unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
                .collect()
        })
    }

    /// Runs a workload against one proxy for `seconds`.
    pub fn run(&self, work: &Work, at: usize, seconds: u64) -> Result<Sample> {
        let place = &self.places[usize::from(work.many_routes)];
        let mut client = work.client(seconds, self.smoke);
        client.push(place.url(at, work.is_tls, work.path));
        let (before, begin) = (place.cpu_time(at)?, Instant::now());
        let mut count = 0;
        while count == 0 || begin.elapsed() < Duration::from_secs(seconds) {
            count += answers(&self.ask(&client)?).with_context(|| format!("{}, {}", SIDES[at], work.name))?;
        }
        Ok(Sample {
            answers: count,
            elapsed: begin.elapsed(),
            cpu: place.cpu_time(at)?.saturating_sub(before),
        })
    }

    /// Measures the request latency in microseconds at `rate` requests per second.
    pub fn latency(&self, at: usize, rate: f64, seconds: u64) -> Result<Summary> {
        let log = self.run.directory.join(format!("requests{at}.log"));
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
            self.places[0].url(at, false, ""),
        ];
        answers(&self.ask(&client)?).with_context(|| format!("{} at half load", SIDES[at]))?;
        summarize(&durations(&fs::read_to_string(&log)?)).context("h2load has logged nothing")
    }
}

impl Drop for Places {
    fn drop(&mut self) {
        if let Err(error) = self.run.remove() {
            eprintln!("the proxies were not removed completely: {error:#}");
        }
    }
}

impl Place {
    fn start(space: Space, number: usize, routes: usize, folder: &Path, peers: &Peers) -> Result<Self> {
        let hosts: Vec<String> = (0..routes).rev().map(|site| host(number, site)).collect();
        let setting = |at: u16| Setting {
            hosts: &hosts,
            tasks: TASKS.map(node_address),
            threads: std::thread::available_parallelism().map_or(1, usize::from),
            folder,
            http: HTTP + at,
            https: HTTPS + at,
        };
        let pem = fs::read_to_string(folder.join("both.pem"))?;
        let told = configuration::feed(&setting(0), &pem, CLIENT_ADDRESS);
        feed::serve(&folder.join("shared/feed.sock"), &told)?;
        let (haproxy, map) = configuration::haproxy(&setting(1));
        fs::write(folder.join("hosts.map"), map)?;
        let file = |name: &str, text: String| {
            let path = folder.join(name);
            fs::write(&path, text).map(|()| path.display().to_string())
        };
        let haproxy = file("haproxy.cfg", haproxy)?;
        let nginx = file("nginx.conf", configuration::nginx(&setting(2)))?;
        let caddy = file("caddy.json", configuration::caddy(&setting(3)).to_string())?;
        let (settings, routes) = configuration::traefik(&setting(4));
        file("traefik-routes.yml", format!("{routes:#}"))?;
        let settings = file("traefik.yml", format!("{settings:#}"))?;
        let traefik = match peers {
            Peers::All(program) => program.display().to_string(),
            Peers::None | Peers::WithoutTraefik => String::new(),
        };
        let proxies = [
            &["/program/skep", "gateway", "run"][..],
            &["haproxy", "-db", "-f", &haproxy],
            &["nginx", "-c", &nginx],
            &["caddy", "run", "--config", &caddy],
            &[&traefik, "--configFile", &settings],
        ];
        let wanted = proxies.into_iter().take(peers.sides().len());
        let proxies = wanted.map(|words| spawn(&space, folder, words));
        Ok(Self {
            proxies: proxies.collect::<Result<_>>()?,
            host: host(number, 0),
            space,
        })
    }

    pub fn url(&self, at: usize, is_tls: bool, path: &str) -> String {
        let (scheme, port) = if is_tls { ("https", HTTPS) } else { ("http", HTTP) };
        format!("{scheme}://{}:{}/{path}", self.host, usize::from(port) + at)
    }

    fn cpu_time(&self, at: usize) -> Result<Duration> {
        cost::cpu_time(self.proxies[at].pid)
    }

    /// Returns the proxy's resident memory in MiB.
    pub fn memory(&self, at: usize) -> Result<f64> {
        cost::memory(self.proxies[at].pid)
    }

    /// Counts the proxy's established client connections.
    pub fn connections(&self, at: usize) -> Result<usize> {
        let mut ss = self.space.command("ss");
        ss.args(["--no-header", "--tcp", "--numeric", "state", "established"]);
        ss.arg(format!("sport = :{}", usize::from(HTTP) + at));
        Ok(command::run(&mut ss, PATIENCE)?.ok()?.lines().count())
    }
}

/// Returns the host name of a site behind a group of proxies. The benchmark measures site 0.
fn host(place: usize, site: usize) -> String {
    format!("site{site}.place{place}.example.com")
}

/// Populates a group's directory before its proxies start. Returns the arguments for the bind mounts.
fn prepare(folder: &Path, skep: &Path) -> Result<Vec<String>> {
    let (program, shared) = (folder.join("program"), folder.join("shared"));
    for new in [&program, &shared] {
        fs::create_dir_all(new).with_context(|| format!("create {}", new.display()))?;
    }
    symlink(skep, program.join("skep"))?;
    let parent = folder.parent().context("a folder of the run")?;
    for name in ["certificate.pem", "key.pem", "both.pem"] {
        fs::copy(parent.join(name), folder.join(name))?;
    }
    let bind = |from: PathBuf, to: &str| ["--bind".to_string(), format!("{}:{to}", from.display())];
    Ok([bind(program, PROGRAM), bind(shared, SHARED)].concat())
}

/// Generates a self-signed ECDSA P-256 certificate for all hosts. The clients do not verify it.
fn certificate(folder: &Path) -> Result<()> {
    let [certificate, key] = ["certificate.pem", "key.pem"].map(|name| folder.join(name));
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
    command::run(&mut openssl, PATIENCE)?.ok()?;
    let both = [fs::read(certificate)?, fs::read(key)?].concat();
    fs::write(folder.join("both.pem"), both).context("write both.pem")
}

fn start_task(space: &Space, folder: &Path) -> Result<()> {
    fs::create_dir_all(folder)?;
    fs::write(folder.join("large"), vec![b'x'; LARGE])?;
    let path = folder.join("nginx.conf");
    fs::write(&path, configuration::task(space.name(), folder))?;
    spawn(space, folder, &["nginx", "-c", &path.display().to_string()]).map(drop)
}

/// Starts a program that exits with the namespace. Its output goes to a log file in the directory.
fn spawn(space: &Space, folder: &Path, words: &[&str]) -> Result<Process> {
    let name = words[0].rsplit('/').next().unwrap_or_default();
    let log = File::create(folder.join(format!("{name}.log")))?;
    let mut command = space.command(RAISED[0]);
    command.args(&RAISED[1..]).args(words).envs(ENVIRONMENT);
    command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
    let mut child = command.spawn().with_context(|| format!("start {name}"))?;
    let (process, _) = until(&format!("start of {name}"), PATIENCE, || {
        if let Some(status) = child.try_wait()? {
            bail!("{name}: {status}, see {}", folder.display());
        }
        Ok(Process::child_of(child.id()).ok())
    })?;
    std::thread::spawn(move || child.wait());
    Ok(process)
}
