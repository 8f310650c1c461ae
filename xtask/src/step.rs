//! Prints each step of a command with its duration. If a step's program fails, shows the program's last lines
//! of output. Steps can run in parallel; each output line then names its step.

mod incremental;
mod tail;

use std::fs::{self, File};
use std::io::IsTerminal;
use std::path::Path;
use std::process::Command;
use std::sync::LazyLock;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use indicatif::{MultiProgress, ProgressBar, ProgressStyle};
use parking_lot::Mutex;
use skep_tests::command;

use self::tail::Tail;

/// Longer than a download or an installation should ever take.
pub const TIMEOUT: Duration = Duration::from_secs(3600);
/// Without a terminal, a long step prints its progress at this interval.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(20);
/// One spinner for each running program, drawn below the output on a terminal.
static SPINNERS: LazyLock<MultiProgress> = LazyLock::new(MultiProgress::new);
/// Decided once, so that an edit during a command does not make it compile everything twice.
static IS_INCREMENTAL: LazyLock<bool> =
    LazyLock::new(|| incremental::is_useful(skep_tests::workspace(), &skep_tests::target_dir()));

/// Prints a line above the spinners.
pub fn print_line(line: &str) {
    SPINNERS.suspend(|| println!("{line}"));
}

/// Runs all jobs in parallel and waits for them. Returns the error of the first failed job in list order.
pub fn run_parallel(jobs: Vec<Box<dyn FnOnce() -> Result<()> + Send + '_>>) -> Result<()> {
    std::thread::scope(|scope| {
        let running: Vec<_> = jobs.into_iter().map(|job| scope.spawn(job)).collect();
        let results: Vec<_> = running.into_iter().map(|job| job.join()).collect();
        results
            .into_iter()
            .try_for_each(|result| result.unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    })
}

/// Runs `work`, and prints its name and duration.
pub fn timed<T>(what: &str, work: impl FnOnce() -> Result<T>) -> Result<T> {
    print_line(&format!("==> {what}"));
    let start = Instant::now();
    let result = work();
    let seconds = start.elapsed().as_secs_f64();
    match &result {
        Ok(_) => print_line(&format!("    {what}: {seconds:.1} s")),
        Err(_) => print_line(&format!("    {what}: FAILED after {seconds:.1} s")),
    }
    result
}

/// Runs `work`, which prints nothing, and periodically prints that it still runs.
pub fn with_progress<T>(what: &str, work: impl FnOnce() -> T) -> T {
    let start = Instant::now();
    std::thread::scope(|scope| {
        let (_end, ended) = mpsc::channel::<()>();
        scope.spawn(move || {
            while ended.recv_timeout(PROGRESS_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                print_line(&format!("    ... {what}, {} s", start.elapsed().as_secs()));
            }
        });
        work()
    })
}

/// Runs a command, and prints its output only if it fails. Meanwhile a spinner shows the last line. Without a
/// terminal, that line is printed periodically.
pub fn run_quiet(what: &str, command: &mut Command) -> Result<()> {
    run_quiet_with_timeout(TIMEOUT, what, command)
}

/// Runs cargo like [`run_quiet`], and shows how many units it has compiled. There is no timeout: on a small
/// or busy machine, a healthy build can take hours.
pub fn compile(what: &str, command: &mut Command) -> Result<()> {
    command
        .env("CARGO_TERM_PROGRESS_WHEN", "always")
        .env("CARGO_TERM_PROGRESS_WIDTH", "120")
        .env("CARGO_TERM_COLOR", "never");
    run_quiet_with_timeout(Duration::MAX, what, command)
}

/// Like [`run_quiet`], but kills the command after `timeout`.
pub fn run_quiet_with_timeout(timeout: Duration, what: &str, command: &mut Command) -> Result<()> {
    let line = command::describe(command);
    print_line(&format!("    {line}"));
    let start = Instant::now();
    let bar = std::io::stderr().is_terminal().then(spinner).transpose()?;
    let tail = Mutex::new(Tail::default());
    let show = |text: &str| {
        let mut tail = tail.lock();
        tail.push(text);
        if let Some((bar, status)) = bar.as_ref().zip(tail.status()) {
            bar.set_message(status.to_string());
        }
    };
    let output = std::thread::scope(|scope| {
        let (_end, ended) = mpsc::channel::<()>();
        if bar.is_none() {
            let tail = &tail;
            scope.spawn(move || print_progress_periodically(what, start, tail, &ended));
        }
        command::run_showing(&mut ending_with_caller(command), timeout, &show)
    });
    if let Some(bar) = bar {
        bar.finish_and_clear();
    }
    let output = output.with_context(|| what.to_string())?;
    if !output.success() {
        bail!(
            "{what}: `{line}` exited with {}\n{}",
            output.code,
            tail.into_inner().text()
        );
    }
    print_line(&format!(
        "    {what}: done in {:.1} s",
        start.elapsed().as_secs_f64()
    ));
    Ok(())
}

/// Prints progress until the sender of `ended` is dropped. The last line may be old, because slow steps print
/// little.
fn print_progress_periodically(what: &str, start: Instant, tail: &Mutex<Tail>, ended: &Receiver<()>) {
    while ended.recv_timeout(PROGRESS_INTERVAL) == Err(RecvTimeoutError::Timeout) {
        let last = tail.lock().status().map(String::from);
        print_progress(what, start, last.as_deref());
    }
}

fn print_progress(what: &str, start: Instant, last_line: Option<&str>) {
    let seconds = start.elapsed().as_secs_f64();
    let last_line = last_line.unwrap_or("no output yet").trim();
    print_line(&format!("    ... {what}, {seconds:.0} s: {last_line}"));
}

fn spinner() -> Result<ProgressBar> {
    let bar = SPINNERS.add(ProgressBar::new_spinner());
    bar.set_style(ProgressStyle::with_template(
        "    {spinner} {elapsed} {wide_msg}",
    )?);
    bar.enable_steady_tick(Duration::from_millis(120));
    Ok(bar)
}

/// Runs a command with its output going directly to the user.
pub fn run_verbose(what: &str, command: &mut Command) -> Result<()> {
    println!("    {}", command::describe(command));
    let status = command.status().with_context(|| format!("{what}: start"))?;
    if !status.success() {
        bail!("{what}: {status}");
    }
    Ok(())
}

/// Runs a command that shares the terminal with another one. Its output is appended to the existing file
/// `log`, and its last line is printed periodically. Ctrl-C stops both commands.
pub fn run_logged(what: &str, command: &mut Command, log: &Path) -> Result<()> {
    let file = File::options()
        .append(true)
        .open(log)
        .with_context(|| format!("write {}", log.display()))?;
    command.stdout(file.try_clone()?).stderr(file);
    let start = Instant::now();
    let mut child = command.spawn().with_context(|| format!("{what}: start"))?;
    let mut last_report = start;
    let status = loop {
        if let Some(status) = child.try_wait()? {
            break status;
        }
        if last_report.elapsed() > PROGRESS_INTERVAL {
            last_report = Instant::now();
            let text = fs::read_to_string(log).unwrap_or_default();
            let last = text.lines().rev().find(|line| !line.trim().is_empty());
            print_progress(what, start, last);
        }
        std::thread::sleep(Duration::from_millis(100));
    };
    if !status.success() {
        bail!("{what}: {status}");
    }
    Ok(())
}

/// Returns a command for the cargo that runs this program, with the workspace as its working directory.
///
/// Removes the variables that `cargo run` sets for this package. Build scripts watch these variables, so ring
/// and all its dependents would be rebuilt whenever cargo is run by hand in between.
pub fn cargo(arguments: &[&str]) -> Command {
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command.current_dir(skep_tests::workspace()).args(arguments);
    // xtask must find the programs, so this overrides `build.target-dir` in the user's settings.
    command.env("CARGO_TARGET_DIR", skep_tests::target_dir());
    let inherited = std::env::vars_os().map(|(name, _)| name);
    for name in inherited.filter(|name| is_package_variable(&name.to_string_lossy())) {
        command.env_remove(name);
    }
    if std::env::var_os("CARGO_INCREMENTAL").is_none() && !*IS_INCREMENTAL {
        command.env("CARGO_INCREMENTAL", "0");
    }
    command
}

/// Wraps a command so that it is killed when the thread that started it exits for any reason (prctl(2),
/// PR_SET_PDEATHSIG).
pub fn with_pdeathsig(command: &Command) -> Command {
    let mut setpriv = Command::new("setpriv");
    setpriv.args(["--pdeathsig", "KILL", "--"]);
    wrap(setpriv, command)
}

/// Ctrl-C does not reach a command in its own process group. timeout(1) passes the signal for the caller's
/// death on to that whole group. The timeout of uutils does that only with a limit (uutils/coreutils#10234).
fn ending_with_caller(command: &Command) -> Command {
    let mut setpriv = Command::new("setpriv");
    setpriv.args(["--pdeathsig", "TERM", "--", "timeout", "365d"]);
    wrap(setpriv, command)
}

/// Appends `command` to the arguments of `wrapped`, and copies its directory and variables.
pub fn wrap(mut wrapped: Command, command: &Command) -> Command {
    wrapped.arg(command.get_program()).args(command.get_args());
    if let Some(directory) = command.get_current_dir() {
        wrapped.current_dir(directory);
    }
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => wrapped.env(name, value),
            None => wrapped.env_remove(name),
        };
    }
    wrapped
}

fn is_package_variable(variable: &str) -> bool {
    variable.starts_with("CARGO_PKG_") || variable.starts_with("CARGO_MANIFEST_") || variable == "OUT_DIR"
}
