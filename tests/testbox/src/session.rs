//! `skep-testbox session`: opens many long-lived connections to a test server, and prints the result of each.
//! One thread serves all connections, so a thousand idle ones cost nothing. `session/flow.rs` defines what a
//! single connection sends and expects.

mod clock;
mod flow;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use crate::arguments::Arguments;
use crate::json;
use crate::resolve::parse_address;
use clock::Clock;
use flow::{Flow, Kind, Options};

/// Opens `--count` sessions, prints `{"event":"open",...}`, keeps them for `--seconds` (or until SIGTERM) and
/// then prints one line for each. A session is ok if it made progress once more after the end of that time.
pub fn session(arguments: &Arguments<'_>) -> Result<(), String> {
    let options = options(arguments)?;
    let count: usize = arguments.number("--count", 1);
    let length = Duration::from_secs(arguments.number("--seconds", 5));
    let stop = Arc::new(AtomicBool::new(false));
    signal_hook::flag::register(signal_hook::consts::SIGTERM, Arc::clone(&stop))
        .map_err(|error| format!("SIGTERM: {error}"))?;
    let start = Instant::now();
    let mut flows: Vec<Flow> = Vec::with_capacity(count);
    let mut failed = 0;
    while flows.len() < count && failed < MAX_FAILURES {
        let flow = Flow::open(flows.len(), &options);
        failed += usize::from(flow.ended());
        flows.push(flow);
    }
    println!(
        "{{\"event\":\"open\",\"opened\":{},\"failed\":{failed}}}",
        flows.len() - failed
    );
    // The time spent on opening the other sessions is not a gap.
    flows.iter_mut().for_each(|flow| flow.begin(Instant::now()));
    let stalled = run_flows(&mut flows, &options, |_| {
        start.elapsed() >= length || stop.load(Ordering::Relaxed)
    })?;
    for flow in &flows {
        print(flow, options.kind, stalled);
    }
    Ok(())
}

/// Opening stops after this many failures, because each may take the whole timeout.
const MAX_FAILURES: usize = 5;

fn options(arguments: &Arguments<'_>) -> Result<Options, String> {
    let kind = arguments.value("--kind").unwrap_or("echo");
    let source = arguments.value("--source").map(str::parse).transpose();
    Ok(Options {
        target: parse_address(arguments.first()?.to_string())?,
        source: source.map_err(|error| format!("--source: {error}"))?,
        kind: Kind::parse(kind).ok_or_else(|| format!("--kind {kind}: echo, idle, stream or udp"))?,
        interval: Duration::from_millis(arguments.number("--interval-ms", 0)),
        rate: arguments.number("--rate", 100_000),
        grace: Duration::from_millis(arguments.number("--grace-ms", 15_000)),
    })
}

/// Runs the flows until all have ended. Returns the time in which this process did not run.
fn run_flows(
    flows: &mut [Flow],
    options: &Options,
    should_end: impl Fn(&[Flow]) -> bool,
) -> Result<Duration, String> {
    let mut clock = Clock::new(4 * MAX_POLL_TIMEOUT);
    let mut end = None;
    let mut buffer = vec![0; 65536];
    loop {
        let now = clock.now();
        if end.is_none() && should_end(flows) {
            end = Some(now);
        }
        for flow in flows.iter_mut().filter(|flow| !flow.ended()) {
            flow.act(now, end, options);
        }
        let alive: Vec<&Flow> = flows.iter().filter(|flow| !flow.ended()).collect();
        if alive.is_empty() {
            return Ok(clock.stalled());
        }
        let due = alive.iter().filter_map(|flow| flow.due()).min();
        let pause = due.map_or(MAX_POLL_TIMEOUT, |due| {
            due.saturating_duration_since(now).min(MAX_POLL_TIMEOUT)
        });
        let ready = ready(&alive, pause)?;
        let alive = flows.iter_mut().filter(|flow| !flow.ended());
        for (flow, _) in alive.zip(ready).filter(|(_, ready)| *ready) {
            flow.read(&mut buffer, clock.now(), end.is_some());
        }
    }
}

/// Returns which flows are readable, at once or within `pause`.
fn ready(flows: &[&Flow], pause: Duration) -> Result<Vec<bool>, String> {
    let mut fds: Vec<PollFd<'_>> = flows
        .iter()
        .filter_map(|flow| Some(PollFd::new(flow.fd()?, PollFlags::POLLIN)))
        .collect();
    // Rounds up, because a zero timeout would make the loop spin.
    let ms = u16::try_from(pause.as_micros().div_ceil(1000)).unwrap_or(u16::MAX);
    match poll(&mut fds, PollTimeout::from(ms)) {
        Ok(_) | Err(Errno::EINTR) => Ok(fds.iter().map(|fd| fd.any().unwrap_or(false)).collect()),
        Err(error) => Err(format!("poll: {error}")),
    }
}

/// The longest wait: SIGTERM and the end of the time are noticed this late.
const MAX_POLL_TIMEOUT: Duration = Duration::from_millis(50);

fn print(flow: &Flow, kind: Kind, stalled: Duration) {
    println!(
        "{{\"kind\":\"{}\",\"n\":{},\"ok\":{},\"error\":\"{}\",\"task\":{},\"opened_unix_ms\":{},\"ended_unix_ms\":{},\"port\":{},\"requests\":{},\"exchanges\":{},\"bytes\":{},\"longest_gap_ms\":{},\"gap_began_unix_ms\":{},\"changed\":{},\"client_stalled_ms\":{}}}",
        kind.name(),
        flow.number,
        flow.error.is_empty(),
        flow.error,
        json::string(&flow.task),
        flow.opened_unix_ms,
        flow.ended_unix_ms,
        flow.port,
        flow.requests,
        flow.exchanges,
        flow.bytes,
        flow.gap.as_millis(),
        flow.gap_began_unix_ms,
        flow.changed,
        stalled.as_millis(),
    );
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, TcpListener, UdpSocket};

    use std::net::{IpAddr, SocketAddr};

    use super::*;
    use crate::serve;

    const TIMEOUT: Duration = Duration::from_secs(30);

    /// Keeps sessions until each one that is not idle has had five exchanges, or has failed.
    fn run(kind: Kind, target: SocketAddr, count: usize, source: Option<IpAddr>) -> Vec<Flow> {
        let options = Options {
            target,
            source,
            kind,
            interval: Duration::ZERO,
            rate: 200_000,
            grace: TIMEOUT,
        };
        let mut flows: Vec<Flow> = (0..count).map(|number| Flow::open(number, &options)).collect();
        flows.iter_mut().for_each(|flow| flow.begin(Instant::now()));
        let start = Instant::now();
        let is_done = |flow: &Flow| matches!(kind, Kind::Idle) || flow.ended() || flow.exchanges >= 5;
        run_flows(&mut flows, &options, |flows| {
            flows.iter().all(is_done) || start.elapsed() > TIMEOUT
        })
        .unwrap();
        flows
    }

    #[test]
    fn sessions_of_every_kind_survive_and_report_their_server() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let tcp = listener.local_addr().unwrap();
        let udp = socket.local_addr().unwrap();
        std::thread::spawn(move || serve::serve_forever(listener, socket));
        let name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap();
        let source = Some(IpAddr::from([127, 0, 0, 9]));
        for (kind, target, source, least) in [
            (Kind::Echo, tcp, None, 5),
            (Kind::Idle, tcp, source, 1),
            (Kind::Stream, tcp, source, 5),
            (Kind::Udp, udp, source, 5),
        ] {
            for flow in run(kind, target, 40, source) {
                assert_eq!(
                    (flow.error, flow.task.as_str()),
                    ("", name.trim()),
                    "{}",
                    kind.name()
                );
                assert!(flow.exchanges >= least, "{}: {}", kind.name(), flow.exchanges);
                assert!(flow.gap < TIMEOUT && flow.changed == 0);
            }
        }
    }

    #[test]
    fn lost_or_missing_server_is_an_error() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let target = listener.local_addr().unwrap();
        let server = std::thread::spawn(move || {
            let (mut connection, _) = listener.accept().unwrap();
            std::io::Write::write_all(&mut connection, b"{\"hostname\":\"x\"}\n").unwrap();
            // Closing with unread data makes the kernel send a reset.
            connection.peek(&mut [0]).unwrap();
            std::thread::sleep(Duration::from_millis(100));
        });
        let flows = run(Kind::Echo, target, 1, None);
        assert_eq!((flows[0].error, flows[0].task.as_str()), ("reset", "x"));
        assert!(flows[0].ended_unix_ms > 0 && flows[0].gap > Duration::ZERO);
        server.join().unwrap();
        assert_eq!(run(Kind::Idle, target, 1, None)[0].error, "refused");
    }
}
