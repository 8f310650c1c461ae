//! The parameters and the results of one run of `skep-testbox load`.

use std::net::SocketAddr;
use std::time::Duration;

pub struct Options {
    pub address: SocketAddr,
    /// The number of parallel connections, or of queries in flight.
    pub flows: usize,
    pub length: Duration,
}

/// The counters of a run.
#[derive(Default)]
pub struct Outcome {
    pub elapsed: Duration,
    /// Exchanges, connections or datagrams that arrived.
    pub count: u64,
    /// For a stream, the bytes that arrived.
    pub bytes: u64,
    pub failed: u64,
    /// How long each took.
    pub times: Vec<Duration>,
}

impl Outcome {
    /// Adds what another flow did at the same time.
    pub fn join(mut self, other: Self) -> Self {
        self.elapsed = self.elapsed.max(other.elapsed);
        self.count += other.count;
        self.bytes += other.bytes;
        self.failed += other.failed;
        self.times.extend(other.times);
        self
    }
}
