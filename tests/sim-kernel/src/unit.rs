//! Runs a unit test on one simulated host. The test needs no privileges, and the load of the machine does not
//! change its result.

use std::cell::Cell;
use std::io::{BufRead, BufReader};
use std::process::Command;
use std::time::Duration;

use nix::sys::signal::Signal;
use skep_sim::SeededRng;
use skep_sim::scheduler::Thread;

use crate::{CURRENT_THREAD, Routing, begin, enter};

/// This variable is set in the child process.
const CHILD_VAR: &str = "SKEP_SIM_CHILD";
/// This variable chooses the order of threads and all random numbers. The default is 0.
const SEED_VAR: &str = "SKEP_SIM_SEED";
/// The exit code of a child whose test has passed. The code 0 could also mean that no test has the given
/// name.
const PASSED_EXIT_CODE: i32 = 42;
/// The timeout of a test, in simulated time.
const TIMEOUT: Duration = Duration::from_secs(900);
/// The number is fixed, so that a test takes the same steps on every machine.
const WORKER_THREADS: usize = 2;

thread_local! {
    /// The test's thread keeps its id here between calls of [`block_on`].
    static TEST_THREAD: Cell<Option<Thread>> = const { Cell::new(None) };
}

/// Runs the calling test again in a child process, and calls `test` only there. This call must be the whole
/// body of the test.
///
/// Simulated threads cannot share a process with other tests: a real thread that releases a global lock would
/// not wake them.
pub fn isolate(test: impl FnOnce()) {
    if std::env::var_os(CHILD_VAR).is_none() {
        return run_child();
    }
    nix::sys::prctl::set_pdeathsig(Signal::SIGKILL).expect("end with the parent process");
    let seed = std::env::var(SEED_VAR).map_or(Ok(0), |text| text.parse());
    let seed = seed.unwrap_or_else(|error| panic!("{SEED_VAR} is not a number: {error}"));
    begin(SeededRng::new(seed));
    enter(|kernel, thread| {
        kernel.hosts.insert(kernel.scheduler.process_of(thread), 0);
        kernel.routing = Routing::Loopback;
    });
    TEST_THREAD.set(CURRENT_THREAD.take());
    test();
    std::process::exit(PASSED_EXIT_CODE);
}

fn run_child() {
    let thread = std::thread::current();
    let name = thread.name().expect("libtest names the thread after the test");
    // All children draw the same random file names.
    let temp_dir = tempfile::tempdir().expect("create a temporary directory");
    let (output, writer) = std::io::pipe().expect("create a pipe");
    let mut child = Command::new("/proc/self/exe")
        .args(["--exact", name, "--include-ignored", "--nocapture", "--quiet"])
        .env(CHILD_VAR, "1")
        .env("TMPDIR", temp_dir.path())
        .stdout(writer.try_clone().expect("duplicate the pipe"))
        .stderr(writer)
        .spawn()
        .expect("start the test in a child process");
    // libtest captures only the output of the print macros.
    for line in BufReader::new(output).split(b'\n') {
        let line = line.expect("read the child's output");
        println!("{}", String::from_utf8_lossy(&line));
    }
    let status = child.wait().expect("wait for the child");
    assert!(
        status.code() == Some(PASSED_EXIT_CODE),
        "the simulated test failed ({status})"
    );
}

/// Runs a future on a new tokio runtime in the simulation. Between two calls, the caller sees the real clock.
///
/// # Panics
/// If the caller is not inside [`isolate`], or if the future times out.
pub fn block_on<T>(future: impl Future<Output = T>) -> T {
    let _simulated = Simulated::enter();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(WORKER_THREADS)
        .enable_all()
        .build()
        .expect("start a runtime");
    // The future of a test can be too large to be copied around on the stack.
    let future = Box::pin(future);
    let output = runtime.block_on(async { tokio::time::timeout(TIMEOUT, future).await });
    output.unwrap_or_else(|_| panic!("the test timed out after {TIMEOUT:?} of simulated time"))
}

/// Takes the test's thread out of the simulation on drop, so that libtest can report a panic.
struct Simulated;

impl Simulated {
    fn enter() -> Simulated {
        CURRENT_THREAD.set(Some(
            TEST_THREAD.take().expect("`block_on` runs inside `isolate`"),
        ));
        Simulated
    }
}

impl Drop for Simulated {
    fn drop(&mut self) {
        TEST_THREAD.set(CURRENT_THREAD.take());
    }
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;
    use std::time::Instant;

    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn only_waiting_takes_time() {
        isolate(|| {
            block_on(async {
                let start = Instant::now();
                let pause = Duration::from_secs(60);
                let sleeper = tokio::task::spawn_blocking(move || std::thread::sleep(pause));
                sleeper.await.unwrap();
                assert_eq!(start.elapsed(), pause);
            });
        });
    }

    #[test]
    fn ports_are_separate_from_those_of_the_machine() {
        isolate(|| {
            let real = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
            let address = real.local_addr().unwrap();
            block_on(async {
                let refused = TcpStream::connect(address).await.unwrap_err();
                assert_eq!(refused.kind(), ErrorKind::ConnectionRefused);
                let listener = TcpListener::bind(address).await.unwrap();
                let in_use = TcpListener::bind(address).await.unwrap_err();
                assert_eq!(in_use.kind(), ErrorKind::AddrInUse);
                let _client = TcpStream::connect(address).await.unwrap();
                let (_, peer) = listener.accept().await.unwrap();
                assert!(peer.ip().is_loopback());
            });
        });
    }

    #[test]
    #[should_panic = "the simulated test failed"]
    fn a_test_that_hangs_fails() {
        isolate(|| block_on(std::future::pending()));
    }
}
