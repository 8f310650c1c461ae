//! `load --kind questions`: keeps a fixed number of queries in flight to a name server, and measures each
//! response time. Also sets the timeout after which a query counts as lost.

use std::io::ErrorKind;
use std::net::UdpSocket;
use std::time::{Duration, Instant};

use super::run::{Options, Outcome};
use crate::resolve;

/// A query without a response after this time is lost.
const QUERY_TIMEOUT: Duration = Duration::from_millis(250);

struct DnsClient {
    socket: UdpSocket,
    question: Vec<u8>,
    next: u16,
    /// The send time of each query in flight, by its id.
    sent_at: Vec<Option<Instant>>,
}

impl DnsClient {
    fn send_query(&mut self) -> std::io::Result<()> {
        self.question[..2].copy_from_slice(&self.next.to_be_bytes());
        self.sent_at[usize::from(self.next)] = Some(Instant::now());
        self.next = self.next.wrapping_add(1);
        self.socket.send(&self.question).map(drop)
    }
}

/// Queries the address of `name`. A server that echoes a query unchanged counts as having responded.
pub fn questions(options: &Options, name: &str) -> Result<Outcome, String> {
    let question = resolve::query(name, resolve::A, [0, 0])?;
    run_queries(options, question).map_err(|error| format!("ask {}: {error}", options.address))
}

fn run_queries(options: &Options, question: Vec<u8>) -> std::io::Result<Outcome> {
    let socket = UdpSocket::bind("0.0.0.0:0")?;
    socket.connect(options.address)?;
    socket.set_read_timeout(Some(QUERY_TIMEOUT))?;
    let mut client = DnsClient {
        socket,
        question,
        next: 0,
        sent_at: vec![None; 1 << 16],
    };
    let mut outcome = Outcome::default();
    let mut response = [0; 2048];
    let start = Instant::now();
    let mut now = start;
    for _ in 0..options.flows.max(1) {
        client.send_query()?;
    }
    while now - start < options.length {
        match client.socket.recv(&mut response) {
            Ok(length) => {
                now = Instant::now();
                let number = usize::from(u16::from_be_bytes([response[0], response[1]]));
                let Some(sent_at) = client.sent_at[number].take() else {
                    // This query has already timed out.
                    continue;
                };
                // The low bits of the fourth byte are the response code (RFC 1035, 4.1.1).
                if length < 12 || response[3] & 15 != 0 {
                    outcome.failed += 1;
                } else {
                    outcome.times.push(now - sent_at);
                }
                client.send_query()?;
            }
            Err(error) if [ErrorKind::WouldBlock, ErrorKind::TimedOut].contains(&error.kind()) => {
                now = Instant::now();
                for open in client.sent_at.iter_mut().filter(|sent_at| sent_at.is_some()) {
                    *open = None;
                    outcome.failed += 1;
                }
                for _ in 0..options.flows.max(1) {
                    client.send_query()?;
                }
            }
            Err(error) => return Err(error),
        }
    }
    outcome.count = outcome.times.len() as u64;
    outcome.elapsed = now - start;
    Ok(outcome)
}
