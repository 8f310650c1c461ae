//! Runs each seed in a new process, so that nothing of one seed reaches the next. The process has its own
//! network and mount namespaces, no programs to start, and a log file in `target/simulation`. The log is kept
//! if the seed fails.

use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::process::Command;

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, CpuSet, sched_getcpu, sched_setaffinity, unshare};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::signal::Signal;
use nix::unistd::Pid;
use skep_sim::SeededRng;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::format::Writer;

use crate::scenario::{self, Length};
use crate::{checks, host, kernel};

const SEED_VAR: &str = "SKEP_SIMULATED_SEED";
/// Is set for [`Length::Short`].
const SHORT_VAR: &str = "SKEP_SIMULATED_SHORT";
/// The beginnings of the last line of a log.
const PASSED: &str = "passed: ";
const FAILED: &str = "failed: ";
/// In seconds of CPU time. A seed that needs more is in an endless loop.
const MAX_CPU_S: u64 = 600;

pub struct Passed {
    /// The number of reads and writes that were checked.
    pub checked: u64,
    /// A hash of all steps.
    pub digest: u64,
}

/// Panics if the seed fails.
pub fn run(seed: u64, length: Length) -> Passed {
    let dir = skep_tests::target_dir().join("simulation");
    fs::create_dir_all(&dir).unwrap();
    let is_short = length == Length::Short;
    let suffix = if is_short { "-short" } else { "" };
    let log = dir.join(format!("seed-{seed}{suffix}.log"));
    let file = File::create(&log).unwrap();
    let mut command = Command::new("/proc/self/exe");
    command
        .args(["--exact", "one_seed", "--ignored", "--nocapture"])
        .env_clear();
    command
        .env("PATH", "/nowhere")
        .env(SEED_VAR, seed.to_string())
        .envs(is_short.then_some((SHORT_VAR, "1")));
    command.envs(std::env::vars().filter(|(name, _)| name == "RUST_LOG" || name == "RUST_BACKTRACE"));
    // SAFETY: `isolate` makes only system calls.
    unsafe {
        command
            .stdout(file.try_clone().unwrap())
            .stderr(file)
            .pre_exec(|| Ok(isolate()?))
    };
    let status = command.status().expect("start a simulation, which needs root");
    let text = fs::read_to_string(&log).unwrap();
    let last = text.lines().next_back().unwrap_or_default();
    let Some((checked, digest)) = last
        .strip_prefix(PASSED)
        .and_then(|fields| fields.split_once(' '))
    else {
        let reason = last
            .strip_prefix(FAILED)
            .map_or_else(|| status.to_string(), str::to_string);
        panic!("{reason}\nThe log is {}", log.display());
    };
    if std::env::var_os("RUST_LOG").is_none() {
        fs::remove_file(&log).unwrap();
    }
    Passed {
        checked: checked.parse().unwrap(),
        digest: digest.parse().unwrap(),
    }
}

fn isolate() -> nix::Result<()> {
    nix::sys::prctl::set_pdeathsig(Signal::SIGKILL)?;
    unshare(CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWNS)?;
    mount(
        None::<&str>,
        "/",
        None::<&str>,
        MsFlags::MS_REC | MsFlags::MS_PRIVATE,
        None::<&str>,
    )?;
    mount(
        Some("tmpfs"),
        host::ROOT,
        Some("tmpfs"),
        MsFlags::empty(),
        None::<&str>,
    )?;
    // Some hash tables depend on addresses.
    // SAFETY: the call takes no pointers.
    nix::errno::Errno::result(unsafe { libc::personality(libc::ADDR_NO_RANDOMIZE as libc::c_ulong) })?;
    // The turn passes fastest on one CPU. Also, the agent then counts the same CPUs on every machine.
    let mut one = CpuSet::new();
    one.set(sched_getcpu()?)?;
    sched_setaffinity(Pid::from_raw(0), &one)?;
    // Dead processes keep their files open.
    let (_, max_files) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, max_files, max_files)?;
    setrlimit(Resource::RLIMIT_CPU, MAX_CPU_S, MAX_CPU_S)
}

/// Simulates the seed that [`run`] has named, and ends the process.
pub fn simulate() {
    let Ok(seed) = std::env::var(SEED_VAR) else { return };
    let mut rng = SeededRng::new(seed.parse().unwrap());
    let length = std::env::var_os(SHORT_VAR).map_or(Length::Full, |_| Length::Short);
    begin_log();
    skep_common::crypto_provider().install_default().unwrap();
    skep_manager::observe(checks::watch);
    kernel::begin(SeededRng::new(rng.next_u64()));
    // A new thread has taken no random numbers before the simulation.
    let scenario_thread = std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        let checked = runtime.block_on(scenario::run_scenario(rng, length));
        let (steps, digest) = kernel::with(|kernel| (kernel.scheduler.steps(), kernel.scheduler.digest()));
        println!("{steps} steps\n{PASSED}{checked} {digest}");
        end(0)
    });
    scenario_thread.join().unwrap()
}

/// Runs no destructors, because all other threads wait for ever.
fn end(code: i32) -> ! {
    // SAFETY: nothing is left to do.
    unsafe { libc::_exit(code) }
}

/// Each line begins with the simulated time and the host. A panic in any thread fails the seed, as it would
/// end a real agent.
fn begin_log() {
    let time: fn(&mut Writer<'_>) -> std::fmt::Result = |line| {
        let host = kernel::current_process().map_or_else(|| "--".to_string(), |(_, host)| format!("h{host}"));
        write!(line, "{:8.3} {host}", kernel::now().as_secs_f64())
    };
    let filter = std::env::var("RUST_LOG").unwrap_or_else(|_| "info,openraft=off".to_string());
    let log = tracing_subscriber::fmt().with_env_filter(EnvFilter::new(filter));
    log.with_timer(time).with_ansi(false).init();
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        print(panic);
        let reason = panic.payload_as_str().unwrap_or("a panic").replace('\n', " ");
        println!("{FAILED}{reason}");
        end(1)
    }));
}
