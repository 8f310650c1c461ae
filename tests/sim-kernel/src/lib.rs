//! The kernel that simulated hosts share. This crate replaces some functions of the C library in each test
//! program that uses it, so unchanged code runs on a simulated clock, network and disk, with random numbers
//! from a seed. The simulation of whole swarms calls [`begin`] and [`spawn`]. Unit tests use the attribute
//! [`macro@test`].
//!
//! Threads are real, but only the thread with the *turn* runs. A thread that would block gives the turn to
//! the thread that [`Scheduler`] chooses. The threads of a killed process never get the turn again, so no
//! destructor runs, as after SIGKILL. Threads outside of the simulation, such as those of the test runner,
//! get the real system calls.

pub mod files;
pub mod sockets;
mod threads;
mod unit;

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, AtomicU32, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use skep_sim::SeededRng;
use skep_sim::scheduler::{Process, Scheduler, Thread, Wait};

pub use skep_sim_macros::test;
pub use unit::{block_on, isolate};

/// The number of a host.
pub type HostId = usize;

static KERNEL: Mutex<Option<Kernel>> = Mutex::new(None);
/// The id of the thread that has ended and handed over its turn, or 0.
static EXITING: AtomicI32 = AtomicI32::new(0);

thread_local! {
    /// `None` for a thread outside of the simulation, and while a thread is inside the kernel.
    static CURRENT_THREAD: Cell<Option<Thread>> = const { Cell::new(None) };
}

pub struct Kernel {
    pub scheduler: Scheduler,
    pub machines: BTreeMap<HostId, Machine>,
    /// The host of each process. The test's own process has no host.
    pub hosts: BTreeMap<Process, HostId>,
    /// New threads belong to this process instead of the caller's process.
    starting: Option<Process>,
    turns: BTreeMap<Thread, Turn>,
    /// The threads that can still be joined, by `pthread_t`.
    handles: BTreeMap<libc::pthread_t, Thread>,
    entropy: SeededRng,
    dials: u32,
    routing: Routing,
}

/// The hardware of a host.
#[derive(Default)]
pub struct Machine {
    /// How far the wall clock is wrong, in seconds.
    pub clock_ahead_s: i64,
    pub disk: Disk,
}

type Inode = u64;

/// The disk of one host.
#[derive(Default)]
pub struct Disk {
    /// An fsync takes half a millisecond, and up to this much more.
    pub delay: Duration,
    /// The files that were synced at least once.
    synced: BTreeSet<Inode>,
    /// The offset and the former bytes of each write since the file's last fsync.
    overwritten: BTreeMap<Inode, Vec<(u64, Vec<u8>)>>,
}

#[derive(Clone, Copy)]
enum Routing {
    /// Every connection goes to [`sockets::NETWORK`], where the test carries its bytes to the listener. If
    /// nobody listens, the connection breaks before its first byte arrives.
    Network,
    /// A connection goes directly to the caller's own listener on that port, or is refused.
    Loopback,
}

/// Begins the simulation. The calling thread belongs to the test's own process.
pub fn begin(mut rng: SeededRng) {
    let mut scheduler = Scheduler::new(SeededRng::new(rng.next_u64()));
    let process = scheduler.add_process();
    let thread = scheduler.add_thread(process);
    *KERNEL.lock() = Some(Kernel {
        scheduler,
        machines: BTreeMap::new(),
        hosts: BTreeMap::new(),
        starting: None,
        turns: BTreeMap::from([(thread, Turn::default())]),
        handles: BTreeMap::new(),
        entropy: rng,
        dials: 0,
        routing: Routing::Network,
    });
    CURRENT_THREAD.set(Some(thread));
}

/// Runs `work` inside the kernel, with the calling thread. `None`: the thread is outside of the simulation.
fn enter<T>(work: impl FnOnce(&mut Kernel, Thread) -> T) -> Option<T> {
    let thread = CURRENT_THREAD.take()?;
    let result = KERNEL.lock().as_mut().map(|kernel| work(kernel, thread));
    CURRENT_THREAD.set(Some(thread));
    result
}

pub fn with<T>(work: impl FnOnce(&mut Kernel) -> T) -> T {
    enter(|kernel, _| work(kernel)).expect("this thread belongs to the simulation")
}

/// The time since the simulation began.
pub fn now() -> Duration {
    with(|kernel| kernel.scheduler.now())
}

/// The process and the host of the calling thread. `None` for the test's own threads.
pub fn current_process() -> Option<(Process, HostId)> {
    enter(|kernel, thread| kernel.owner(thread)).flatten()
}

/// Starts a process on a host.
pub fn spawn(host: HostId, main: impl FnOnce() + Send + 'static) -> Process {
    let process = with(|kernel| {
        let process = kernel.scheduler.add_process();
        kernel.hosts.insert(process, host);
        *kernel.starting.insert(process)
    });
    std::thread::spawn(main);
    process
}

impl Kernel {
    pub fn machine(&mut self, host: HostId) -> &mut Machine {
        self.machines.entry(host).or_default()
    }

    fn owner(&self, thread: Thread) -> Option<(Process, HostId)> {
        let process = self.scheduler.process_of(thread);
        Some((process, *self.hosts.get(&process)?))
    }

    fn next_turn(&mut self) -> Turn {
        self.turns[&self.scheduler.next(readable)].clone()
    }
}

/// Lets other threads run until the wait is over. Returns whether the time limit ended the wait.
fn block(wait: Wait, limit: Option<Duration>) -> bool {
    let turns = enter(|kernel, thread| {
        kernel.scheduler.block(thread, wait, limit);
        (kernel.turns[&thread].clone(), kernel.next_turn())
    });
    let (own, next) = turns.expect("this thread belongs to the simulation");
    if !Arc::ptr_eq(&own.0, &next.0) {
        next.give();
        own.wait();
    }
    enter(|kernel, thread| kernel.scheduler.has_timed_out(thread)) == Some(true)
}

fn readable(files: &[i32]) -> Vec<i32> {
    let to_pollfd = |fd: &i32| libc::pollfd {
        fd: *fd,
        events: libc::POLLIN,
        revents: 0,
    };
    let mut pollfds: Vec<libc::pollfd> = files.iter().map(to_pollfd).collect();
    // SAFETY: the pointer and the length are those of one vector.
    unsafe { libc::poll(pollfds.as_mut_ptr(), pollfds.len() as libc::nfds_t, 0) };
    let found = pollfds.iter().filter(|file| file.revents != 0);
    found.map(|file| file.fd).collect()
}

/// The right of one thread to run. It is a real futex, which is 1 from the handoff until the thread has taken
/// its turn.
#[derive(Clone, Default)]
struct Turn(Arc<AtomicU32>);

impl Turn {
    fn give(&self) {
        self.0.store(1, Ordering::Release);
        self.futex(libc::FUTEX_WAKE, 1);
    }

    /// Hands over the last turn of the calling thread.
    fn give_at_exit(&self) {
        // SAFETY: the call takes no pointers.
        EXITING.store(unsafe { libc::gettid() }, Ordering::Relaxed);
        self.give();
    }

    fn wait(&self) {
        while self.0.swap(0, Ordering::Acquire) == 0 {
            self.futex(libc::FUTEX_WAIT, 0);
        }
        wait_for_exit();
    }

    fn futex(&self, operation: i32, value: usize) {
        let operation = (operation | libc::FUTEX_PRIVATE_FLAG) as usize;
        // SAFETY: the futex lives as long as `self`.
        unsafe { real(libc::SYS_futex, &[self.0.as_ptr() as usize, operation, value]) };
    }
}

/// Waits until the thread that has just ended is gone. That thread still cleans up after its last turn,
/// for example its stack. If the next thread ran meanwhile, a seed would not always repeat its steps.
fn wait_for_exit() {
    let thread = EXITING.swap(0, Ordering::Relaxed) as usize;
    let process = std::process::id() as usize;
    // SAFETY: the call takes no pointers, and signal 0 only checks that the thread exists.
    while thread != 0 && unsafe { real(libc::SYS_tgkill, &[process, thread, 0]) } == 0 {
        std::thread::yield_now();
    }
}

/// The address of the C library's own version of a function.
fn libc_symbol(name: &std::ffi::CStr) -> usize {
    // SAFETY: the name ends with a zero.
    let address = unsafe { libc::dlsym(libc::RTLD_NEXT, name.as_ptr()) };
    assert!(!address.is_null(), "the C library has no {name:?}");
    address as usize
}

/// Makes a real system call. Missing arguments are zero. On an error, returns -1 and sets `errno`.
///
/// # Safety
/// The arguments must suit the call.
unsafe fn real(number: libc::c_long, arguments: &[usize]) -> libc::c_long {
    use std::sync::atomic::AtomicUsize;
    // A `OnceLock` would wait by a futex, and so call this function.
    static SYSCALL: AtomicUsize = AtomicUsize::new(0);
    if SYSCALL.load(Ordering::Relaxed) == 0 {
        SYSCALL.store(libc_symbol(c"syscall"), Ordering::Relaxed);
    }
    let mut all = [0; 6];
    all[..arguments.len()].copy_from_slice(arguments);
    // SAFETY: this is the signature of syscall(2).
    unsafe {
        let syscall: unsafe extern "C" fn(libc::c_long, ...) -> libc::c_long =
            std::mem::transmute(SYSCALL.load(Ordering::Relaxed));
        syscall(number, all[0], all[1], all[2], all[3], all[4], all[5])
    }
}
