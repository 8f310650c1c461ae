//! Defines the workloads of `bench gateway`, and parses the output of wrk and h2load.

use std::time::Duration;

use anyhow::{Context, Result, ensure};

/// The workload from which half load is derived.
pub const KEEP_ALIVE: &str = "HTTP/1.1, connections kept";
/// Compared with the same workload on ten routes.
pub const MANY_ROUTES: &str = "among 5,000 routes";

pub struct Workload {
    pub name: &'static str,
    pub is_tls: bool,
    /// Targets the proxies that have 5,000 routes instead of ten.
    pub many_routes: bool,
    pub path: &'static str,
    /// The client and its options. If the last option is `-d` or `-D`, the duration in seconds is appended.
    /// The client is restarted until the time is up.
    pub client: &'static [&'static str],
}

impl Workload {
    /// The client's command line. A smoke run uses one connection, to keep the load low.
    pub fn client_args(&self, seconds: u64, smoke: bool) -> Vec<String> {
        let mut all: Vec<String> = self.client.iter().map(ToString::to_string).collect();
        if smoke && let Some(option) = all.iter().position(|arg| arg == "-c") {
            all[option + 1] = "1".to_string();
        }
        if self.client.last().is_some_and(|last| ["-d", "-D"].contains(last)) {
            all.push(seconds.to_string());
        }
        all
    }
}

const PLAIN: Workload = Workload {
    name: KEEP_ALIVE,
    is_tls: false,
    many_routes: false,
    path: "",
    client: &["wrk", "-t", "1", "-c", "64", "-d"],
};

pub const ALL: &[Workload] = &[
    PLAIN,
    Workload {
        name: MANY_ROUTES,
        many_routes: true,
        ..PLAIN
    },
    Workload {
        name: "HTTP/1.1, new connections",
        client: &["wrk", "-t", "1", "-c", "32", "-H", "Connection: close", "-d"],
        ..PLAIN
    },
    // h2load never resumes a TLS session, and wrk always does.
    Workload {
        name: "TLS handshakes",
        is_tls: true,
        client: &["h2load", "--h1", "-c", "200", "-n", "200"],
        ..PLAIN
    },
    Workload {
        name: "TLS handshakes, resumed",
        is_tls: true,
        client: &["wrk", "-t", "1", "-c", "16", "-H", "Connection: close", "-d"],
        ..PLAIN
    },
    Workload {
        name: "HTTP/2",
        is_tls: true,
        client: &["h2load", "-c", "16", "-m", "10", "-D"],
        ..PLAIN
    },
    Workload {
        name: "1 MB downloads",
        path: "large",
        client: &["wrk", "-t", "1", "-c", "8", "-d"],
        ..PLAIN
    },
    Workload {
        name: "1 MB downloads, TLS",
        is_tls: true,
        path: "large",
        client: &["wrk", "-t", "1", "-c", "8", "-d"],
        ..PLAIN
    },
];

/// The result of one workload on one proxy.
#[derive(Clone, Copy, Debug)]
pub struct Sample {
    pub responses: u64,
    pub elapsed: Duration,
    /// Summed over all processes of the proxy.
    pub cpu: Duration,
}

impl Sample {
    pub fn responses_per_cpu_second(&self) -> f64 {
        self.responses as f64 / self.cpu.as_secs_f64()
    }

    pub fn responses_per_second(&self) -> f64 {
        self.responses as f64 / self.elapsed.as_secs_f64()
    }
}

/// Parses the number of responses from the output of wrk or h2load.
///
/// # Errors
/// If any request failed. Errors are served faster, so they would distort the result.
pub fn parse_response_count(output: &str) -> Result<u64> {
    let number = |line: &str| line.split_whitespace().next()?.parse().ok();
    let wrk = output.lines().find(|line| line.contains(" requests in "));
    if let Some(line) = wrk {
        let errors = ["Socket errors", "Non-2xx"];
        let succeeded = !errors.iter().any(|error| output.contains(error));
        ensure!(succeeded, "requests failed: {output}");
        return number(line).with_context(|| line.to_string());
    }
    let h2load = output.lines().find_map(|line| line.strip_prefix("requests: "));
    let line = h2load.with_context(|| format!("unexpected client output {output:?}"))?;
    let succeeded =
        line.contains(" 0 failed, 0 errored, 0 timeout") && output.contains(" 0 3xx, 0 4xx, 0 5xx");
    ensure!(succeeded, "requests failed: {output}");
    number(line).with_context(|| line.to_string())
}

/// Parses each request's duration in microseconds from h2load's log. Its tab-separated columns are start,
/// status and duration.
pub fn parse_durations(log: &str) -> Vec<f64> {
    let last = log.lines().filter_map(|line| line.split('\t').nth(2));
    last.filter_map(|duration| duration.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const WRK: &str =
        "    Req/Sec   133.00     26.29   196.00     87.50%\n  133 requests in 1.02s, 11.43KB read\n";

    #[test]
    fn parses_output_of_both_clients() {
        assert_eq!(parse_response_count(WRK).unwrap(), 133);
        let output = "requests: 16927 total, 16959 started, 16927 done, 16927 succeeded, 0 failed, 0 errored, 0 timeout\n\
             status codes: 16927 2xx, 0 3xx, 0 4xx, 0 5xx\n";
        assert_eq!(parse_response_count(output).unwrap(), 16927);
        assert_eq!(
            parse_durations("1797969792397496\t200\t27840\n1797969792398776\t200\t724\n"),
            [27840.0, 724.0]
        );
    }

    #[test]
    fn errors_do_not_count_as_responses() {
        assert!(parse_response_count(&format!("{WRK}  Non-2xx or 3xx responses: 1\n")).is_err());
        assert!(
            parse_response_count(&format!(
                "{WRK}  Socket errors: connect 0, read 1, write 0, timeout 0\n"
            ))
            .is_err()
        );
        let output = "requests: 2 total, 2 started, 2 done, 1 succeeded, 1 failed, 0 errored, 0 timeout\n\
             status codes: 1 2xx, 0 3xx, 0 4xx, 1 5xx\n";
        assert!(parse_response_count(output).is_err() && parse_response_count("").is_err());
    }
}
