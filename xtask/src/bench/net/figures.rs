//! Defines the kinds of traffic that `bench net` sends, and the results shown for each kind. The kinds are streams, requests, new
//! connections, datagrams and DNS queries. See `contest.rs` for the goals.

use serde::Deserialize;

/// One kind of traffic.
pub struct Work {
    pub name: &'static str,
    /// The arguments for `skep-testbox load`.
    pub arguments: &'static [&'static str],
    pub figures: &'static [Figure],
}

/// What `skep-testbox load` prints.
#[derive(Clone, Copy, Debug, Deserialize)]
pub struct Sample {
    pub seconds: f64,
    pub count: u64,
    pub bytes: u64,
    pub failed: u64,
    pub cpu_seconds: f64,
    pub p50_us: f64,
    pub p99_us: f64,
    pub p999_us: f64,
}

/// A value computed from a sample.
pub struct Figure {
    pub unit: &'static str,
    pub of: fn(&Sample) -> f64,
}

const GBITS: Figure = Figure {
    unit: "Gbit/s",
    of: |sample| sample.bytes as f64 * 8e-9 / sample.seconds,
};
/// CPU time of the client and the server, including their time in the kernel.
const CPU: Figure = Figure {
    unit: "CPU s/GB",
    of: |sample| sample.cpu_seconds / (sample.bytes as f64 * 1e-9),
};
const RATE: Figure = Figure {
    unit: "1/s",
    of: |sample| sample.count as f64 / sample.seconds,
};
const P50: Figure = Figure {
    unit: "p50 us",
    of: |sample| sample.p50_us,
};
const P99: Figure = Figure {
    unit: "p99 us",
    of: |sample| sample.p99_us,
};
const P999: Figure = Figure {
    unit: "p99.9 us",
    of: |sample| sample.p999_us,
};

pub const STREAM: Work = Work {
    name: "stream",
    arguments: &["--kind", "stream"],
    figures: &[GBITS, CPU],
};
pub const STREAM_4: Work = Work {
    name: "4 streams",
    arguments: &["--kind", "stream", "--flows", "4"],
    figures: &[GBITS],
};
pub const STREAM_16: Work = Work {
    name: "16 streams",
    arguments: &["--kind", "stream", "--flows", "16"],
    figures: &[GBITS],
};
/// 64-byte requests and responses on one connection.
pub const REQUESTS: Work = Work {
    name: "requests",
    arguments: &["--kind", "requests"],
    figures: &[RATE, P50, P99, P999],
};
/// A new connection for each request.
pub const CONNECTS: Work = Work {
    name: "connects",
    arguments: &["--kind", "connects"],
    figures: &[RATE, P50, P99],
};
/// 64-byte datagrams. Only those that arrive are counted.
pub const DATAGRAMS: Work = Work {
    name: "datagrams",
    arguments: &["--kind", "datagrams"],
    figures: &[RATE],
};
/// DNS queries, with a hundred in flight.
pub const QUESTIONS: Work = Work {
    name: "questions",
    arguments: &["--kind", "questions", "--flows", "100", "--name", "far"],
    figures: &[RATE, P50, P99],
};
