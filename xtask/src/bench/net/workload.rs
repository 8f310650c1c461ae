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
    /// Whether one thread holds both sockets. The command is then `skep-testbox pair`.
    pub is_one_thread: bool,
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
const CPU_RATE: Metric = Metric {
    unit: "1/CPU s",
    compute: |sample| sample.count as f64 / sample.cpu_seconds,
};
const CPU_GBITS: Metric = Metric {
    unit: "Gbit/CPU s",
    compute: |sample| sample.bytes as f64 * 8e-9 / sample.cpu_seconds,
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
    is_one_thread: false,
};
pub const STREAM_4: Workload = Workload {
    name: "4 streams",
    arguments: &["--kind", "stream", "--flows", "4"],
    metrics: &[GBITS],
    is_one_thread: false,
};
pub const STREAM_16: Workload = Workload {
    name: "16 streams",
    arguments: &["--kind", "stream", "--flows", "16"],
    metrics: &[GBITS],
    is_one_thread: false,
};
/// 64-byte requests and responses on one connection.
pub const REQUESTS: Workload = Workload {
    name: "requests",
    arguments: &["--kind", "requests"],
    metrics: &[RATE, P50, P99, P999],
    is_one_thread: false,
};
/// A new connection for each request.
pub const CONNECTS: Workload = Workload {
    name: "connects",
    arguments: &["--kind", "connects"],
    metrics: &[RATE, P50, P99],
    is_one_thread: false,
};
/// 64-byte datagrams. Only those that arrive are counted.
pub const DATAGRAMS: Workload = Workload {
    name: "datagrams",
    arguments: &["--kind", "datagrams"],
    metrics: &[RATE],
    is_one_thread: false,
};
/// DNS queries, with a hundred in flight.
pub const DNS_QUERIES: Workload = Workload {
    name: "questions",
    arguments: &["--kind", "questions", "--flows", "100", "--name", "far"],
    metrics: &[RATE, P50, P99],
    is_one_thread: false,
};

/// Workloads in which one thread holds both sockets. They count work per CPU second, which varies much less
/// than a rate that includes waking another CPU.
pub mod one_thread {
    use super::{CPU_GBITS, CPU_RATE, Metric, Workload};

    const fn workload(arguments: &'static [&'static str; 2], metrics: &'static [Metric]) -> Workload {
        Workload {
            name: arguments[1],
            arguments,
            metrics,
            is_one_thread: true,
        }
    }

    pub const REQUESTS: Workload = workload(&["--kind", "requests"], &[CPU_RATE]);
    pub const CONNECTS: Workload = workload(&["--kind", "connects"], &[CPU_RATE]);
    pub const DATAGRAMS: Workload = workload(&["--kind", "datagrams"], &[CPU_RATE]);
    pub const STREAM: Workload = workload(&["--kind", "stream"], &[CPU_GBITS]);
    /// A stream from the server to the client.
    pub const DOWNLOAD: Workload = workload(&["--kind", "download"], &[CPU_GBITS]);
}
