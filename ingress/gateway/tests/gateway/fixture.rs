//! Starts a gateway and sends it its routes, as the node's agent does.

use std::collections::BTreeMap;
use std::fs::{File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use skep_gateway::io::{supervisor, worker};
use skep_routing::feed::{Counts, Feed, GatewayMessage, RouterCounts};
use skep_sim::free_address;
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixListener;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{mpsc, watch};

const CONFIG_ENV: &str = "SKEP_GATEWAY_FIXTURE";

/// The settings of a gateway's processes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Config {
    pub dir: PathBuf,
    pub http: u16,
    pub https: u16,
    /// The limit for one client.
    pub connections: u32,
    /// Replaces the client timeouts, in milliseconds.
    pub max_wait: Option<u64>,
    /// Replaces the container's memory limit, in bytes.
    pub memory: Option<u64>,
    pub max_silence: Duration,
}

pub struct Fixture {
    pub config: Config,
    pub dir: TempDir,
    supervisor: Child,
    feed: watch::Sender<Feed>,
    reports: mpsc::UnboundedReceiver<Value>,
    /// What all workers reported. Each connection to a worker has a handle of it.
    counted: Arc<Mutex<Vec<RouterCounts>>>,
}

impl Config {
    pub fn new() -> Config {
        let http = free_address().port();
        let https = free_address().port();
        Config {
            dir: PathBuf::new(),
            http,
            https,
            connections: 1000,
            max_wait: None,
            memory: None,
            max_silence: supervisor::MAX_SILENCE,
        }
    }

    pub fn inherited() -> Option<Config> {
        std::env::var(CONFIG_ENV)
            .ok()
            .map(|text| serde_json::from_str(&text).unwrap())
    }

    pub fn supervisor(&self) -> supervisor::Options {
        let arguments = ["fixture::worker", "--exact", "--ignored", "--nocapture"];
        supervisor::Options {
            http: self.http,
            https: self.https,
            program: self.dir.join("program"),
            arguments: arguments.map(Into::into).into(),
            max_silence: self.max_silence,
        }
    }

    pub fn worker(&self) -> worker::Options {
        let mut times = worker::Timeouts::default();
        if let Some(max_wait) = self.max_wait.map(Duration::from_millis) {
            (times.head, times.idle, times.stall) = (max_wait, max_wait, max_wait);
        }
        worker::Options {
            feed: self.dir.join("feed.sock"),
            max_connections_per_client: self.connections,
            memory: self.memory,
            timeouts: times,
            ..worker::Options::default()
        }
    }
}

impl Fixture {
    pub async fn new(feed: Feed) -> Fixture {
        Fixture::with(Config::new(), feed).await
    }

    /// Returns once the gateway has applied the feed.
    pub async fn with(mut config: Config, feed: Feed) -> Fixture {
        let dir = tempfile::tempdir().unwrap();
        config.dir = dir.path().to_owned();
        install(dir.path());
        let listener = UnixListener::bind(dir.path().join("feed.sock")).unwrap();
        let (feed, feed_receiver) = watch::channel(feed);
        let (report_sender, reports) = mpsc::unbounded_channel();
        let counted = Arc::new(Mutex::new(Vec::new()));
        let counters = counted.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (reader, writer) = stream.into_split();
                tokio::spawn(write_feeds(writer, feed_receiver.clone()));
                tokio::spawn(read_reports(reader, report_sender.clone(), counters.clone()));
            }
        });
        let supervisor = Command::new(std::env::current_exe().unwrap())
            .args(["fixture::supervisor", "--exact", "--ignored", "--nocapture"])
            .env(CONFIG_ENV, serde_json::to_string(&config).unwrap())
            // The program `skep` sets the same for itself.
            .env("MALLOC_ARENA_MAX", "2")
            .stdin(Stdio::null())
            .stdout(File::create(dir.path().join("stdout")).unwrap())
            .stderr(File::create(dir.path().join("stderr")).unwrap())
            .spawn()
            .unwrap();
        let mut fixture = Fixture {
            config,
            dir,
            supervisor,
            feed,
            reports,
            counted,
        };
        assert_eq!(fixture.next_report().await["applied"], true);
        fixture
    }

    /// Sends a new feed to the gateway, and returns its report.
    pub async fn send_feed(&mut self, feed: Feed) -> Value {
        self.feed.send_replace(feed);
        self.next_report().await
    }

    /// Returns the next report of any worker.
    pub async fn next_report(&mut self) -> Value {
        tokio::select! {
            biased;
            report = self.reports.recv() => report.unwrap(),
            () = until(|| self.supervisor.try_wait().unwrap().is_some()) => panic!("the gateway has ended"),
        }
    }

    pub fn http(&self) -> (&'static str, u16) {
        ("127.0.0.1", self.config.http)
    }

    pub fn https(&self) -> (&'static str, u16) {
        ("127.0.0.1", self.config.https)
    }

    pub fn supervisor(&self) -> Pid {
        Pid::from_raw(self.supervisor.id().cast_signed())
    }

    /// Process ids of its workers, oldest first.
    pub fn workers(&self) -> Vec<Pid> {
        let supervisor = self.supervisor.id();
        // Any thread may have started one.
        let threads = std::fs::read_dir(format!("/proc/{supervisor}/task"))
            .into_iter()
            .flatten()
            .flatten();
        let children = threads.map(|thread| std::fs::read_to_string(thread.path().join("children")));
        let children: String = children.map(Result::unwrap_or_default).collect();
        let mut workers: Vec<i32> = children
            .split_whitespace()
            .map(|id| id.parse().unwrap())
            .collect();
        workers.sort_unstable();
        workers.into_iter().map(Pid::from_raw).collect()
    }

    /// What the gateway has written to its standard output: the access log.
    pub fn output(&self) -> String {
        std::fs::read_to_string(self.dir.path().join("stdout")).unwrap()
    }

    /// What the gateway has written to its standard error.
    pub fn log(&self) -> String {
        std::fs::read_to_string(self.dir.path().join("stderr")).unwrap_or_default()
    }

    /// Returns all requests that the gateway reported, by router. Call this after the gateway has exited.
    pub async fn counted(&self) -> BTreeMap<String, Counts> {
        // Only this handle and the one for new connections are left.
        until(|| Arc::strong_count(&self.counted) == 2).await;
        let mut routers = BTreeMap::<String, Counts>::new();
        for one in self.counted.lock().drain(..) {
            routers.entry(one.router).or_default().add(&one.counts);
        }
        routers
    }

    /// Puts another version of the program in place.
    pub fn upgrade(&self) {
        install(self.dir.path());
    }

    /// Stops the gateway, as `docker stop` does, and waits for its exit.
    pub async fn stop(&mut self) {
        kill(self.supervisor(), Signal::SIGTERM).unwrap();
        until(|| self.supervisor.try_wait().unwrap().is_some()).await;
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        // Workers end when their supervisor does, but not before their connections.
        for worker in self.workers() {
            kill(worker, Signal::SIGKILL).ok();
        }
        self.supervisor.kill().ok();
        self.supervisor.wait().ok();
        if std::thread::panicking() {
            eprintln!("{}", self.log());
        }
    }
}

/// Waits until the condition holds.
pub async fn until(mut is_true: impl FnMut() -> bool) {
    while !is_true() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Installs the gateway's program: this test program, behind a file that a test can replace.
fn install(dir: &Path) {
    let new = dir.join("new");
    let program = dir.join("program");
    let own = std::env::current_exe().unwrap();
    std::fs::write(&new, format!("#!/bin/sh\nexec {} \"$@\"\n", own.display())).unwrap();
    std::fs::set_permissions(&new, Permissions::from_mode(0o755)).unwrap();
    std::fs::rename(new, program).unwrap();
}

async fn write_feeds(mut writer: OwnedWriteHalf, mut feed: watch::Receiver<Feed>) {
    loop {
        let message = serde_json::to_vec(&*feed.borrow_and_update()).unwrap();
        let length = u32::try_from(message.len()).unwrap();
        let sent = async {
            writer.write_all(&length.to_be_bytes()).await?;
            writer.write_all(&message).await
        };
        if sent.await.is_err() || feed.changed().await.is_err() {
            return;
        }
    }
}

async fn read_reports(
    reader: OwnedReadHalf,
    reports: mpsc::UnboundedSender<Value>,
    counted: Arc<Mutex<Vec<RouterCounts>>>,
) {
    let mut lines = BufReader::new(reader).lines();
    while let Ok(Some(line)) = lines.next_line().await {
        let message: GatewayMessage = serde_json::from_str(&line).unwrap();
        counted.lock().extend(message.counted);
        if message.applied && reports.send(serde_json::from_str(&line).unwrap()).is_err() {
            return;
        }
    }
}

#[test]
#[ignore = "no test: the process that `Fixture` starts"]
fn supervisor() {
    if let Some(config) = Config::inherited() {
        run(supervisor::supervise(config.supervisor()));
    }
}

#[test]
#[ignore = "no test: the process that the supervisor starts"]
fn worker() {
    if let Some(config) = Config::inherited() {
        run(worker::run(config.worker()));
    }
}

fn run<E: std::fmt::Debug>(process: impl Future<Output = Result<(), E>>) {
    tracing_subscriber::fmt()
        .with_writer(std::io::stderr)
        .with_ansi(false)
        .init();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let ended = runtime.block_on(process);
    if let Err(error) = &ended {
        eprintln!("{error:?}");
    }
    // A worker's threads keep running.
    std::process::exit(i32::from(ended.is_err()));
}
