//! `skep-testbox load`: sends as much traffic as the target can handle, and prints throughput, CPU time and
//! latency percentiles. `load/tcp.rs` sends TCP, `load/udp.rs` sends UDP, and `load/dns.rs` sends DNS
//! queries. The server is in `load/target.rs`. `load/pair.rs` is client and server in one thread.

pub mod cpu;
mod dns;
mod pair;
mod run;
pub mod target;
mod tcp;
mod udp;

use std::net::SocketAddr;
use std::time::Duration;

use self::cpu::{cpu_time, pin};
use self::run::{Options, Outcome};
use crate::arguments::Arguments;
use crate::resolve::parse_address;

/// Prints one JSON line: how much in how many seconds, the time of CPU that both ends used, and how long an
/// exchange took.
pub fn load(arguments: &Arguments<'_>) -> Result<(), String> {
    pin(arguments)?;
    let options = read_options(arguments)?;
    let kind = arguments.value("--kind").unwrap_or("requests");
    // A name server is not one of our targets, so it does not report its CPU time.
    let ours = kind != "questions";
    let before = if ours {
        target::fetch_report(options.address)?.cpu
    } else {
        Duration::ZERO
    };
    let outcome = match kind {
        "stream" => tcp::stream(&options),
        "requests" => tcp::requests(&options),
        "connects" => tcp::connects(&options),
        "datagrams" => udp::flood(&options),
        "questions" => dns::questions(&options, arguments.value("--name").unwrap_or("localhost")),
        _ => Err(format!(
            "--kind {kind}: stream, requests, connects, datagrams or questions"
        )),
    }?;
    let after = if ours {
        target::fetch_report(options.address)?.cpu
    } else {
        Duration::ZERO
    };
    print(outcome, cpu_time()? + after.saturating_sub(before));
    Ok(())
}

/// Prints the same line as [`load`], without percentiles.
pub fn load_pair(arguments: &Arguments<'_>) -> Result<(), String> {
    pin(arguments)?;
    let options = read_options(arguments)?;
    let kind = arguments.value("--kind").unwrap_or("requests");
    let netns = arguments.value("--netns").ok_or("pair: --netns is missing")?;
    let port: u16 = arguments.number("--port", options.address.port());
    let server = pair::Server::bind_in(netns, SocketAddr::from(([0, 0, 0, 0], port)))
        .map_err(|error| format!("listen on port {port} in {netns}: {error}"))?;
    let (outcome, cpu) = pair::run(kind, &options, &server)
        .map_err(|error| format!("{kind} to {}: {error}", options.address))?;
    print(outcome, cpu);
    Ok(())
}

fn read_options(arguments: &Arguments<'_>) -> Result<Options, String> {
    Ok(Options {
        address: parse_address(arguments.first()?.to_string())?,
        flows: arguments.number("--flows", 1),
        length: Duration::from_millis(arguments.number("--ms", 1000)),
    })
}

fn print(mut outcome: Outcome, cpu: Duration) {
    outcome.times.sort_unstable();
    println!(
        "{{\"seconds\":{:.6},\"count\":{},\"bytes\":{},\"failed\":{},\"cpu_seconds\":{:.6},\"p50_us\":{:.2},\"p99_us\":{:.2},\"p999_us\":{:.2}}}",
        outcome.elapsed.as_secs_f64(),
        outcome.count,
        outcome.bytes,
        outcome.failed,
        cpu.as_secs_f64(),
        percentile_us(&outcome.times, 500),
        percentile_us(&outcome.times, 990),
        percentile_us(&outcome.times, 999),
    );
}

/// Returns the percentile `of_thousand`/1000 in microseconds, or 0 for an empty list.
fn percentile_us(sorted: &[Duration], of_thousand: usize) -> f64 {
    let rank = (sorted.len() * of_thousand).div_ceil(1000).max(1);
    sorted.get(rank - 1).map_or(0.0, |time| time.as_secs_f64() * 1e6)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn every_load_kind_is_delivered_and_counted() {
        let target = target::Target::bind("127.0.0.77".parse().unwrap(), 0).unwrap();
        let address = target.address().unwrap();
        std::thread::spawn(move || target.serve_forever());
        let options = Options {
            address,
            flows: 2,
            length: Duration::from_millis(200),
        };
        for (kind, outcome) in [
            ("stream", tcp::stream(&options)),
            ("requests", tcp::requests(&options)),
            ("connects", tcp::connects(&options)),
            ("datagrams", udp::flood(&options)),
            ("questions", dns::questions(&options, "web.example")),
        ] {
            let outcome = outcome.unwrap();
            assert!(
                outcome.count > 0 && outcome.failed == 0,
                "{kind}: {}",
                outcome.count
            );
            assert!(outcome.elapsed >= options.length, "{kind}: {:?}", outcome.elapsed);
            let timed = kind != "stream" && kind != "datagrams";
            assert_eq!(
                outcome.times.len() as u64,
                if timed { outcome.count } else { 0 },
                "{kind}"
            );
            assert_eq!(outcome.bytes > 0, kind == "stream", "{kind}");
        }
    }

    #[test]
    fn missing_target_is_an_error() {
        let options = Options {
            address: "127.0.0.1:1".parse().unwrap(),
            flows: 1,
            length: Duration::from_millis(10),
        };
        assert!(tcp::requests(&options).is_err() && tcp::stream(&options).is_err());
        assert!(target::fetch_report(options.address).is_err());
    }

    #[test]
    fn percentiles_are_measured_values() {
        let times: Vec<Duration> = (1..=1000).map(Duration::from_micros).collect();
        let shares = [500, 990, 999].map(|part| percentile_us(&times, part).round());
        assert_eq!(shares, [500.0, 990.0, 999.0]);
        assert_eq!(percentile_us(&[], 500), 0.0);
    }
}
