//! Sends and measures the TCP traffic for `load --kind stream`, `requests` and `connects`.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::Instant;

use super::run::{Options, Outcome};
use super::target::{CONNECTS, MESSAGE_SIZE, REQUESTS, STREAM, exchange, first_word, open};

/// The run ends after this many consecutive failed connections.
const MAX_FAILURES: u64 = 3;

/// Runs all flows in parallel, each on its own thread.
fn in_parallel(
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

/// Connects and sends the first message.
fn open_connection(options: &Options, kind: u8) -> std::io::Result<TcpStream> {
    let mut connection = open(options.address)?;
    connection.set_nodelay(true)?;
    connection.write_all(&[kind; MESSAGE_SIZE])?;
    Ok(connection)
}

/// Sends as many bytes as possible.
pub fn stream(options: &Options) -> Result<Outcome, String> {
    in_parallel(options, |options| {
        let mut connection = open_connection(options, STREAM)?;
        let bytes = vec![0; 256 * 1024];
        let start = Instant::now();
        while start.elapsed() < options.length {
            connection.write_all(&bytes)?;
        }
        connection.shutdown(Shutdown::Write)?;
        // Waits for the data in flight to arrive.
        let mut taken = [0; MESSAGE_SIZE];
        connection.read_exact(&mut taken)?;
        Ok(Outcome {
            elapsed: start.elapsed(),
            count: 1,
            bytes: first_word(&taken),
            ..Outcome::default()
        })
    })
}

/// Sends requests one after the other on one connection.
pub fn requests(options: &Options) -> Result<Outcome, String> {
    in_parallel(options, |options| {
        let mut connection = open_connection(options, REQUESTS)?;
        let mut message = [0; MESSAGE_SIZE];
        connection.read_exact(&mut message)?;
        let mut outcome = Outcome::default();
        let start = Instant::now();
        let mut last = start;
        while last - start < options.length {
            connection.write_all(&message)?;
            connection.read_exact(&mut message)?;
            let now = Instant::now();
            outcome.times.push(now - last);
            last = now;
        }
        outcome.count = outcome.times.len() as u64;
        outcome.elapsed = last - start;
        Ok(outcome)
    })
}

/// Opens a connection for each request.
pub fn connects(options: &Options) -> Result<Outcome, String> {
    in_parallel(options, |options| {
        let mut outcome = Outcome::default();
        let start = Instant::now();
        let mut last = start;
        let mut failures = 0;
        while last - start < options.length {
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
                    if failures == MAX_FAILURES {
                        return Err(error);
                    }
                }
            }
            last = now;
        }
        outcome.count = outcome.times.len() as u64;
        outcome.elapsed = last - start;
        Ok(outcome)
    })
}
