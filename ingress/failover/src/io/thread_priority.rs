//! Gives the probes' thread the highest scheduling priority, if permitted. Otherwise, a busy node could be
//! mistaken for a dead one.

use std::io;

/// The lowest real-time priority. It ranks above all ordinary threads and below other real-time threads.
const REAL_TIME_PRIORITY: libc::c_int = 1;
const MIN_NICE: libc::c_int = -20;

/// How the calling thread is scheduled from now on.
#[derive(Debug)]
pub enum Class {
    RealTime,
    Nice,
    /// The thread keeps its normal priority, because neither real-time priority nor a lower nice value was
    /// permitted. Holds the error from `setpriority`.
    Ordinary(io::Error),
}

/// Raises the calling thread's priority as far as permitted. Its children do not inherit a real-time
/// priority.
#[expect(unsafe_code, reason = "no crate offers these calls for one thread")]
pub fn raise() -> Class {
    // SAFETY: the arguments are plain integers, and `param` outlives the call. PID 0 is the calling thread.
    let real_time = unsafe {
        let mut param: libc::sched_param = std::mem::zeroed();
        param.sched_priority = REAL_TIME_PRIORITY;
        libc::sched_setscheduler(0, libc::SCHED_RR | libc::SCHED_RESET_ON_FORK, &raw const param)
    };
    if real_time == 0 {
        return Class::RealTime;
    }
    // SAFETY: the arguments are plain integers. On Linux, the nice value is per thread, and 0 is the calling
    // thread.
    let nice = unsafe { libc::setpriority(libc::PRIO_PROCESS, 0, MIN_NICE) };
    if nice == 0 {
        Class::Nice
    } else {
        Class::Ordinary(io::Error::last_os_error())
    }
}
