//! Replaces the C library's functions for threads, waiting, time and random numbers. Rust's standard library,
//! parking_lot and tokio block only in `futex`, `epoll_wait`, `pthread_join` and sleeps. Each function has
//! the contract of its manual page.

use std::ffi::{c_int, c_long, c_uint, c_void};
use std::sync::OnceLock;
use std::time::Duration;

use libc::{pthread_attr_t, pthread_t, timespec};
use skep_sim::scheduler::{Thread, Wait};

use super::{CURRENT_THREAD, Turn, block, enter, libc_symbol, real};

/// The Unix time at which each simulation begins: 2027-01-01.
const EPOCH_S: i64 = 1_798_761_600;
/// The monotonic clock begins here, so that the code can subtract durations from it.
const UPTIME: Duration = Duration::from_secs(1_000_000);

type Main = extern "C" fn(*mut c_void) -> *mut c_void;

fn is_simulated() -> bool {
    CURRENT_THREAD.get().is_some()
}

fn monotonic() -> Option<Duration> {
    enter(|kernel, thread| UPTIME + kernel.scheduler.clock(kernel.scheduler.process_of(thread)))
}

#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, time: *mut timespec) -> c_int {
    let Some(now) = monotonic() else {
        // SAFETY: the caller's arguments.
        return unsafe { real(libc::SYS_clock_gettime, &[clock as usize, time as usize]) as c_int };
    };
    let mut seconds = now.as_secs() as i64;
    if clock == libc::CLOCK_REALTIME {
        let ahead = super::current_process().map_or(0, |(_, host)| {
            super::with(|kernel| kernel.machine(host).clock_ahead_s)
        });
        seconds += EPOCH_S - UPTIME.as_secs() as i64 + ahead;
    }
    // SAFETY: the caller provides a buffer for the time.
    unsafe { ((*time).tv_sec, (*time).tv_nsec) = (seconds, now.subsec_nanos().into()) };
    0
}

/// `std::thread::sleep` calls this function.
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_nanosleep(
    clock: libc::clockid_t,
    flags: c_int,
    time: *const timespec,
    remaining: *mut timespec,
) -> c_int {
    if !is_simulated() {
        let arguments = [clock as usize, flags as usize, time as usize, remaining as usize];
        // SAFETY: the caller's arguments.
        return match unsafe { real(libc::SYS_clock_nanosleep, &arguments) } {
            0 => 0,
            _ => nix::errno::Errno::last_raw(),
        };
    }
    assert_eq!(flags, 0, "a sleep until an absolute time is not simulated");
    // SAFETY: the caller gives a time.
    block(Wait::Time, Some(duration(unsafe { &*time })));
    0
}

fn duration(time: &timespec) -> Duration {
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut u8, length: usize, flags: c_uint) -> isize {
    let filled = enter(|kernel, _| {
        for at in 0..length {
            // SAFETY: the caller provides a buffer of this length.
            unsafe { buffer.add(at).write(kernel.entropy.next_u64() as u8) };
        }
    });
    match filled {
        Some(()) => length as isize,
        // SAFETY: the caller's arguments.
        None => unsafe { real(libc::SYS_getrandom, &[buffer as usize, length, flags as usize]) as isize },
    }
}

/// The real function is variadic. On amd64 and arm64, Linux passes such arguments like ordinary ones.
#[unsafe(no_mangle)]
unsafe extern "C" fn syscall(
    number: c_long,
    a: usize,
    b: usize,
    c: usize,
    d: usize,
    e: usize,
    f: usize,
) -> c_long {
    // SAFETY: the caller's arguments.
    unsafe {
        match number {
            libc::SYS_futex if is_simulated() => futex(a, b as c_int, c as u32, d as *const timespec),
            libc::SYS_getrandom => getrandom(a as *mut u8, b, c as c_uint) as c_long,
            _ => real(number, &[a, b, c, d, e, f]),
        }
    }
}

unsafe fn futex(address: usize, operation: c_int, value: u32, time: *const timespec) -> c_long {
    let operation = operation & !libc::FUTEX_PRIVATE_FLAG;
    if operation == libc::FUTEX_WAKE {
        return super::with(|kernel| kernel.scheduler.wake(Wait::Futex(address), value as usize)) as c_long;
    }
    // SAFETY: the caller gives the address of a futex, and a time or null.
    let (found, time) = unsafe { ((address as *const u32).read_volatile(), time.as_ref()) };
    let time = time.map(duration);
    let limit = match operation {
        libc::FUTEX_WAIT => time,
        libc::FUTEX_WAIT_BITSET => time.zip(monotonic()).map(|(end, now)| end.saturating_sub(now)),
        other => panic!("the futex operation {other} is not simulated"),
    };
    let error = match found == value {
        false => nix::errno::Errno::EAGAIN,
        true if block(Wait::Futex(address), limit) => nix::errno::Errno::ETIMEDOUT,
        true => return 0,
    };
    error.set();
    -1
}

#[unsafe(no_mangle)]
unsafe extern "C" fn epoll_wait(
    epoll: c_int,
    events: *mut c_void,
    max_events: c_int,
    timeout_ms: c_int,
) -> c_int {
    let poll = |timeout_ms: c_int| {
        let arguments = [
            epoll as usize,
            events as usize,
            max_events as usize,
            timeout_ms as usize,
        ];
        // SAFETY: the caller's arguments, and no signal mask.
        unsafe { real(libc::SYS_epoll_pwait, &arguments) as c_int }
    };
    if !is_simulated() {
        return poll(timeout_ms);
    }
    let limit = u64::try_from(timeout_ms).ok().map(Duration::from_millis);
    // A thread that only polls gives up its turn too, so that the scheduler notices an endless loop.
    match timeout_ms {
        0 => block(Wait::Nothing, None),
        _ => block(Wait::Readable(epoll), limit),
    };
    poll(0)
}

struct Start {
    thread: Thread,
    turn: Turn,
    main: Main,
    argument: *mut c_void,
}

#[unsafe(no_mangle)]
unsafe extern "C" fn pthread_create(
    handle: *mut pthread_t,
    attributes: *const pthread_attr_t,
    main: Main,
    argument: *mut c_void,
) -> c_int {
    type Create = unsafe extern "C" fn(*mut pthread_t, *const pthread_attr_t, Main, *mut c_void) -> c_int;
    // SAFETY: this is the signature of pthread_create(3).
    let create: Create = unsafe { std::mem::transmute(libc_symbol(c"pthread_create")) };
    let simulated = enter(|kernel, parent| {
        let process = kernel.starting.take();
        let process = process.unwrap_or(kernel.scheduler.process_of(parent));
        let thread = kernel.scheduler.add_thread(process);
        let start = Box::new(Start {
            thread,
            turn: kernel.turns.entry(thread).or_default().clone(),
            main,
            argument,
        });
        // SAFETY: the caller's arguments. `run` takes the box.
        let (error, handle) = unsafe {
            (
                create(handle, attributes, run, Box::into_raw(start).cast()),
                *handle,
            )
        };
        assert_eq!(error, 0, "start a thread");
        kernel.handles.insert(handle, thread);
        0
    });
    // SAFETY: the caller's arguments.
    simulated.unwrap_or_else(|| unsafe { create(handle, attributes, main, argument) })
}

extern "C" fn run(start: *mut c_void) -> *mut c_void {
    static KEY: OnceLock<libc::pthread_key_t> = OnceLock::new();
    // SAFETY: `pthread_create` has made the box for this thread.
    let start = unsafe { Box::from_raw(start.cast::<Start>()) };
    start.turn.wait();
    CURRENT_THREAD.set(Some(start.thread));
    // The thread keeps its turn while its thread-local values are dropped. glibc calls the destructors of
    // keys after those.
    let key = KEY.get_or_init(|| {
        let mut key = 0;
        // SAFETY: `key` is valid for writes.
        assert_eq!(unsafe { libc::pthread_key_create(&mut key, Some(end)) }, 0);
        key
    });
    // SAFETY: the key exists. `end` is called only if the value is not null.
    assert_eq!(
        unsafe { libc::pthread_setspecific(*key, std::ptr::dangling()) },
        0
    );
    (start.main)(start.argument)
}

extern "C" fn end(_: *mut c_void) {
    let next = enter(|kernel, thread| {
        kernel.scheduler.end(thread);
        kernel.turns.remove(&thread);
        kernel.next_turn()
    });
    CURRENT_THREAD.set(None);
    next.expect("this thread belongs to the simulation")
        .give_at_exit();
}

#[unsafe(no_mangle)]
unsafe extern "C" fn pthread_join(handle: pthread_t, result: *mut *mut c_void) -> c_int {
    if let Some(thread) = enter(|kernel, _| kernel.handles.remove(&handle)).flatten() {
        block(Wait::End(thread), None);
    }
    // SAFETY: this is the signature of pthread_join(3), with the caller's arguments.
    unsafe {
        let join: unsafe extern "C" fn(pthread_t, *mut *mut c_void) -> c_int =
            std::mem::transmute(libc_symbol(c"pthread_join"));
        join(handle, result)
    }
}
