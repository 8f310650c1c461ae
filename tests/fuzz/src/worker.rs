//! Runs inputs on a thread of their own, and measures each. The test's thread watches that thread, so that a
//! hang or runaway memory still ends in a report.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::panic::{self, AssertUnwindSafe};
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::sync::{Arc, Once};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use nix::time::{ClockId, clock_gettime};

use crate::coverage::Coverage;
use crate::memory::{CEILING, Gauge};

/// The stack of tokio's threads, on which the product runs.
const STACK: usize = 2 << 20;
/// An input that has not ended after this time hangs. The time is long because the machine may be busy.
const HANG: Duration = Duration::from_secs(180);

/// Runs one input through the real code, and panics if an invariant is broken.
pub type Run = Box<dyn FnMut(&[u8])>;

thread_local! {
    static IS_FUZZED: Cell<bool> = const { Cell::new(false) };
    static PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
    static REACHED: RefCell<BTreeSet<String>> = const { RefCell::new(BTreeSet::new()) };
}

/// Notes that an input has come this far. See [`crate::Target::reaches`].
pub fn reach(place: &str) {
    REACHED.with_borrow_mut(|reached| {
        if !reached.contains(place) {
            reached.insert(place.to_string());
        }
    });
}

/// What one input did.
pub struct Outcome {
    /// The first panic, even if a runtime has caught it.
    pub panic: Option<String>,
    pub cpu: Duration,
    pub peak_bytes: usize,
    /// The input has reached new code.
    pub is_new: bool,
}

/// The result of a batch of inputs.
pub struct Report {
    pub outcomes: Vec<Outcome>,
    /// The places and the number of edges that all inputs so far have reached.
    pub reached: BTreeSet<String>,
    pub edges: usize,
}

/// An input from which the thread does not return.
pub struct Stuck {
    pub position: usize,
    pub why: String,
}

pub struct Worker {
    inputs: Option<Sender<Arc<Vec<Vec<u8>>>>>,
    reports: Receiver<Report>,
    gauge: &'static Gauge,
    /// The position of the running input in its list.
    position: Arc<AtomicUsize>,
    /// Absent once the thread is stuck.
    thread: Option<JoinHandle<()>>,
    file: PathBuf,
}

impl Worker {
    pub fn start(name: &str, start: fn() -> Run) -> Worker {
        static WORKERS: AtomicUsize = AtomicUsize::new(0);
        note_panics();
        let process = std::process::id();
        let number = WORKERS.fetch_add(1, Relaxed);
        let file = std::env::temp_dir().join(format!("skep-fuzz-{name}-{process}-{number}"));
        let gauge: &'static Gauge = Box::leak(Box::default());
        let position = Arc::new(AtomicUsize::new(0));
        let (inputs, lists) = mpsc::channel::<Arc<Vec<Vec<u8>>>>();
        let (sender, reports) = mpsc::channel();
        let running = Arc::clone(&position);
        let path = file.clone();
        let work = move || {
            let mut bench = Bench::new(start(), gauge, &path);
            for list in lists {
                let one = |(at, input): (usize, &Vec<u8>)| {
                    running.store(at, Relaxed);
                    bench.measure(input)
                };
                let outcomes = list.iter().enumerate().map(one).collect();
                let report = Report {
                    outcomes,
                    reached: REACHED.with_borrow(Clone::clone),
                    edges: bench.coverage.edges(),
                };
                sender.send(report).expect("the test waits for the report");
            }
            IS_FUZZED.set(false);
        };
        // A stack overflow ends the process, and Rust prints only the thread's name.
        let name = format!("fuzzer whose last input is in {}", file.display());
        let thread = thread::Builder::new().name(name).stack_size(STACK).spawn(work);
        Worker {
            inputs: Some(inputs),
            reports,
            gauge,
            position,
            thread: Some(thread.expect("start a thread")),
            file,
        }
    }

    pub fn run(&mut self, inputs: &Arc<Vec<Vec<u8>>>) -> Result<Report, Stuck> {
        const FAILED: &str = "the target did not start";
        assert!(
            self.thread.is_some(),
            "the search cannot go on: its thread is stuck"
        );
        self.position.store(0, Relaxed);
        let sender = self.inputs.as_ref().expect("the worker runs");
        sender.send(Arc::clone(inputs)).expect(FAILED);
        let mut position = 0;
        let mut since = Instant::now();
        let why = loop {
            match self.reports.recv_timeout(Duration::from_millis(100)) {
                Ok(report) => return Ok(report),
                Err(RecvTimeoutError::Disconnected) => panic!("{FAILED}"),
                Err(RecvTimeoutError::Timeout) => {}
            }
            let is_stopped = self.gauge.is_stopped();
            let now = self.position.load(Relaxed);
            if now != position {
                (position, since) = (now, Instant::now());
            }
            if is_stopped {
                break format!("needs more than {} MiB of memory", CEILING >> 20);
            }
            if since.elapsed() > HANG {
                break format!("does not end within {HANG:?}");
            }
        };
        self.thread = None;
        Err(Stuck { position, why })
    }
}

impl Drop for Worker {
    /// Waits until the target has cleaned up.
    fn drop(&mut self) {
        self.inputs = None;
        let ended = self.thread.take().map_or(Ok(()), JoinHandle::join);
        let removed = std::fs::remove_file(&self.file);
        if !thread::panicking() {
            assert!(ended.is_ok(), "the target failed to clean up");
            removed.expect("remove the file with the last input");
        }
    }
}

/// The side of the fuzzed thread.
struct Bench {
    run: Run,
    gauge: &'static Gauge,
    coverage: Coverage,
    last_input: File,
}

impl Bench {
    fn new(run: Run, gauge: &'static Gauge, path: &Path) -> Bench {
        let last_input = File::create(path).expect("create the file for the last input");
        gauge.attach();
        IS_FUZZED.set(true);
        Bench {
            run,
            gauge,
            coverage: Coverage::new(),
            last_input,
        }
    }

    fn measure(&mut self, input: &[u8]) -> Outcome {
        let written = self.last_input.write_all_at(input, 0);
        let written = written.and_then(|()| self.last_input.set_len(input.len() as u64));
        self.gauge.restart();
        let start = cpu_time();
        // The hook of `note_panics` has the message.
        drop(panic::catch_unwind(AssertUnwindSafe(|| (self.run)(input))));
        let unwritten = written.err().map(|error| format!("save the input: {error}"));
        Outcome {
            cpu: cpu_time() - start,
            peak_bytes: self.gauge.restart(),
            panic: PANIC.take().or(unwritten),
            is_new: self.coverage.take(),
        }
    }
}

/// The CPU time of the calling thread. Unlike the wall clock, it hardly depends on the machine's load.
fn cpu_time() -> Duration {
    let time = clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID);
    time.expect("Linux has this clock").into()
}

/// Records the panics of fuzzed threads. They are printed only if `RUST_BACKTRACE` asks for a backtrace.
fn note_panics() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let usual = panic::take_hook();
        let is_loud = std::env::var_os("RUST_BACKTRACE").is_some_and(|value| value != "0");
        panic::set_hook(Box::new(move |info| {
            if IS_FUZZED.get() {
                let text = info.to_string();
                PANIC.with_borrow_mut(|first| _ = first.get_or_insert(text));
            }
            if !IS_FUZZED.get() || is_loud {
                usual(info);
            }
        }));
    });
}
