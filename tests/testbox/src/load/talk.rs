//! Sends and measures the TCP traffic for `load --kind stream`, `requests` and `connects`.

use std::ffi::OsString;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::Instant;

use nix::sys::socket::setsockopt;
use nix::sys::socket::sockopt::TcpCongestion;

use super::run::{Options, Outcome};
use super::target::{CONNECTS, MESSAGE, REQUESTS, STREAM, exchange, first_word, open};

/// Connections that failed one after the other, and end it.
const FAILURES: u64 = 3;

/// Every flow on a thread of its own, all at once.
fn side_by_side(
    options: &Options,
    flow: impl Fn(&Options) -> std::io::Result<Outcome> + Sync,
) -> Result<Outcome, String> {
    let flow = &flow;
    std::thread::scope(|scope| {
        let flows: Vec<_> = (0..options.flows.max(1))
            .map(|_| scope.spawn(move || flow(options)))
            .collect();
        let mut sum = Outcome::default();
        for flow in flows {
            let outcome = flow.join().map_err(|_| "a flow panicked".to_string())?;
            sum = sum.join(outcome.map_err(|error| format!("{}: {error}", options.address))?);
        }
        Ok(sum)
    })
}

/// Connected, and the first message is said.
fn begin(options: &Options, kind: u8) -> std::io::Result<TcpStream> {
    let mut connection = open(options.address)?;
    connection.set_nodelay(true)?;
    connection.write_all(&[kind; MESSAGE])?;
    Ok(connection)
}

/// What Linux uses unless it is told otherwise. A machine may have been: under BBR, for one, a stream's speed depends on
/// timers more than on the way it takes.
const CONGESTION_CONTROL: &str = "cubic";

/// As many bytes as go through.
pub fn stream(options: &Options) -> Result<Outcome, String> {
    side_by_side(options, |options| {
        let mut connection = begin(options, STREAM)?;
        setsockopt(&connection, TcpCongestion, &OsString::from(CONGESTION_CONTROL))?;
        let bytes = vec![0; 256 * 1024];
        let begin = Instant::now();
        while begin.elapsed() < options.length {
            connection.write_all(&bytes)?;
        }
        connection.shutdown(Shutdown::Write)?;
        // What is still on its way arrives first.
        let mut taken = [0; MESSAGE];
        connection.read_exact(&mut taken)?;
        Ok(Outcome {
            elapsed: begin.elapsed(),
            count: 1,
            bytes: first_word(&taken),
            ..Outcome::default()
        })
    })
}

/// Question and answer, one after the other, on one connection.
pub fn requests(options: &Options) -> Result<Outcome, String> {
    side_by_side(options, |options| {
        let mut connection = begin(options, REQUESTS)?;
        let mut message = [0; MESSAGE];
        connection.read_exact(&mut message)?;
        let mut outcome = Outcome::default();
        let begin = Instant::now();
        let mut last = begin;
        while last - begin < options.length {
            connection.write_all(&message)?;
            connection.read_exact(&mut message)?;
            let now = Instant::now();
            outcome.times.push(now - last);
            last = now;
        }
        outcome.count = outcome.times.len() as u64;
        outcome.elapsed = last - begin;
        Ok(outcome)
    })
}

/// A connection for each question.
pub fn connects(options: &Options) -> Result<Outcome, String> {
    side_by_side(options, |options| {
        let mut outcome = Outcome::default();
        let begin = Instant::now();
        let (mut last, mut failures) = (begin, 0);
        while last - begin < options.length {
            let result = exchange(options.address, CONNECTS);
            let now = Instant::now();
            match result {
                Ok(_) => {
                    outcome.times.push(now - last);
                    failures = 0;
                }
                Err(error) => {
                    outcome.failed += 1;
                    failures += 1;
                    if failures == FAILURES {
                        return Err(error);
                    }
                }
            }
            last = now;
        }
        outcome.count = outcome.times.len() as u64;
        outcome.elapsed = last - begin;
        Ok(outcome)
    })
}
