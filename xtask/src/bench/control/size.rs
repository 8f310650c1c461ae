//! The counts and durations of `bench control`, for a full run and for a smoke run.

use std::time::Duration;

#[derive(Clone, Copy)]
pub struct Size {
    /// The number of tasks in most services.
    pub replicas: usize,
    /// The number of tasks after scaling up.
    pub scaled: usize,
    /// The number of tasks in a large service.
    pub many: usize,
    /// The number of tasks in the largest service. This is more than the machine can start in a reasonable
    /// time.
    pub huge: usize,
    /// The number of tasks of the largest service that are waited for. Docker Swarm starts this many before
    /// everything slows down.
    pub huge_awaited: usize,
    /// The number of services in the list benchmark.
    pub listed: usize,
    /// The number of requests in the list benchmark.
    pub requests: usize,
    /// The number of commands that wait for a service that never converges.
    pub waiting: usize,
    /// The number of tasks that start during the overload.
    pub starting: usize,
    /// Whether stress-ng runs during the overload.
    pub stress: bool,
    /// The duration of the overload.
    pub overload: Duration,
    /// The time between the last node's join and the first measurement. Its network starts meanwhile.
    pub settle: Duration,
    /// The time over which the cost of waiting commands is measured.
    pub cpu_sample_period: Duration,
    /// The time for which a link is cut.
    pub cut: Duration,
    /// How long writes are sent after the link is restored.
    pub after_cut: Duration,
    /// How long writes are sent, counted from the start of the leader's restart.
    pub during_restart: Duration,
}

pub const FULL: Size = Size {
    replicas: 6,
    scaled: 30,
    many: 120,
    huge: 1000,
    huge_awaited: 360,
    listed: 50,
    requests: 100,
    waiting: 50,
    starting: 60,
    stress: true,
    overload: Duration::from_secs(120),
    settle: Duration::from_secs(10),
    cpu_sample_period: Duration::from_secs(10),
    cut: Duration::from_secs(60),
    after_cut: Duration::from_secs(40),
    during_restart: Duration::from_secs(8),
};

pub const SMOKE: Size = Size {
    replicas: 1,
    scaled: 2,
    many: 2,
    huge: 2,
    huge_awaited: 1,
    listed: 2,
    requests: 2,
    waiting: 1,
    starting: 1,
    stress: false,
    overload: Duration::ZERO,
    settle: Duration::ZERO,
    cpu_sample_period: Duration::from_millis(200),
    cut: Duration::from_millis(200),
    after_cut: Duration::ZERO,
    during_restart: Duration::ZERO,
};
