//! The counts and durations of `bench control`, for a full run and for a smoke run.

use std::time::Duration;

#[derive(Clone, Copy)]
pub struct Size {
    /// The tasks of most services.
    pub replicas: usize,
    /// The tasks of a service after scaling up.
    pub scaled: usize,
    /// The tasks of a large service.
    pub many: usize,
    /// More tasks than the machine can start in a reasonable time.
    pub crowd: usize,
    /// Docker Swarm starts this many tasks of `crowd` before everything slows down.
    pub first: usize,
    /// The services in a list.
    pub listed: usize,
    /// The requests for that list.
    pub requests: usize,
    /// The commands that wait for a service that never converges.
    pub waiting: usize,
    /// The tasks that start during the overload.
    pub starting: usize,
    /// Whether stress-ng runs during the overload.
    pub stress: bool,
    /// The duration of the overload.
    pub overload: Duration,
    /// The time between a node's join and the reading of its memory. The node's network starts meanwhile.
    pub settle: Duration,
    /// The time over which the cost of waiting commands is measured.
    pub watched: Duration,
    /// The time for which a link is cut.
    pub cut: Duration,
    /// The duration of the writes after the link is back.
    pub after_cut: Duration,
    /// The duration of the writes from the start of the leader's restart.
    pub during_restart: Duration,
}

pub const FULL: Size = Size {
    replicas: 6,
    scaled: 30,
    many: 120,
    crowd: 1000,
    first: 360,
    listed: 50,
    requests: 100,
    waiting: 50,
    starting: 60,
    stress: true,
    overload: Duration::from_secs(120),
    settle: Duration::from_secs(10),
    watched: Duration::from_secs(10),
    cut: Duration::from_secs(60),
    after_cut: Duration::from_secs(40),
    during_restart: Duration::from_secs(8),
};

pub const SMOKE: Size = Size {
    replicas: 1,
    scaled: 2,
    many: 2,
    crowd: 2,
    first: 1,
    listed: 2,
    requests: 2,
    waiting: 1,
    starting: 1,
    stress: false,
    overload: Duration::ZERO,
    settle: Duration::ZERO,
    watched: Duration::from_millis(200),
    cut: Duration::from_millis(200),
    after_cut: Duration::ZERO,
    during_restart: Duration::ZERO,
};
