//! Defines the kinds of traffic that `bench net` sends, and the results shown for each kind. The kinds are
//! streams, requests, new connections, datagrams and DNS queries. See `comparison.rs` for the goals.

use serde::Deserialize;

/// One kind of traffic.
pub struct Workload {
    pub name: &'static str,
    /// The arguments for `skep-testbox load`.
    pub arguments: &'static [&'static str],
    /// The first metric is the rate, which the charts show.
    pub metrics: &'static [Metric],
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
pub struct Metric {
    pub unit: &'static str,
    pub compute: fn(&Sample) -> f64,
}

const GBITS: Metric = Metric {
    unit: "Gbit/s",
    compute: |sample| sample.bytes as f64 * 8e-9 / sample.seconds,
};
/// CPU time of the client and the server, including their time in the kernel.
const CPU: Metric = Metric {
    unit: "CPU s/GB",
    compute: |sample| sample.cpu_seconds / (sample.bytes as f64 * 1e-9),
};
const RATE: Metric = Metric {
    unit: "1/s",
    compute: |sample| sample.count as f64 / sample.seconds,
};
const P50: Metric = Metric {
    unit: "p50 us",
    compute: |sample| sample.p50_us,
};
const P99: Metric = Metric {
    unit: "p99 us",
    compute: |sample| sample.p99_us,
};
const P999: Metric = Metric {
    unit: "p99.9 us",
    compute: |sample| sample.p999_us,
};

pub const STREAM: Workload = Workload {
    name: "stream",
    arguments: &["--kind", "stream"],
    metrics: &[GBITS, CPU],
};
pub const STREAM_4: Workload = Workload {
    name: "4 streams",
    arguments: &["--kind", "stream", "--flows", "4"],
    metrics: &[GBITS],
};
pub const STREAM_16: Workload = Workload {
    name: "16 streams",
    arguments: &["--kind", "stream", "--flows", "16"],
    metrics: &[GBITS],
};
/// 64-byte requests and responses on one connection.
pub const REQUESTS: Workload = Workload {
    name: "requests",
    arguments: &["--kind", "requests"],
    metrics: &[RATE, P50, P99, P999],
};
/// A new connection for each request.
pub const CONNECTS: Workload = Workload {
    name: "connects",
    arguments: &["--kind", "connects"],
    metrics: &[RATE, P50, P99],
};
/// 64-byte datagrams. Only those that arrive are counted.
pub const DATAGRAMS: Workload = Workload {
    name: "datagrams",
    arguments: &["--kind", "datagrams"],
    metrics: &[RATE],
};
/// DNS queries, with a hundred in flight.
pub const DNS_QUERIES: Workload = Workload {
    name: "questions",
    arguments: &["--kind", "questions", "--flows", "100", "--name", "far"],
    metrics: &[RATE, P50, P99],
};
