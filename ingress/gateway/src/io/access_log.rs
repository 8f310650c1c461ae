//! Writes the access log to stdout, one JSON line per request (setting `skep.gateway.access-log`). Logging
//! never delays a request. If the reader is too slow, lines are dropped, and the next line gives their number
//! in `dropped`.

use std::io::Write;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use serde::Serialize;

/// The maximum number of queued lines.
const MAX_QUEUED_LINES: usize = 4096;
/// The maximum number of queued bytes. This limit is needed because clients control the length of a line.
const MAX_QUEUED_BYTES: usize = 4 << 20;

pub struct AccessLog {
    lines: SyncSender<Vec<u8>>,
    bytes: Arc<AtomicUsize>,
    dropped: AtomicU64,
}

/// The log entry for one request and its response.
#[derive(Serialize)]
pub struct Entry<'a> {
    /// When the request arrived (RFC 3339).
    pub time: String,
    pub client: Option<IpAddr>,
    pub method: &'a str,
    pub host: &'a str,
    pub path: &'a str,
    /// The response status, or 499 if the client disconnected before the response.
    pub status: u16,
    /// The size of the response body.
    pub bytes: usize,
    /// The time until the response ended, in milliseconds.
    pub duration: f64,
    pub router: Option<&'a str>,
    pub service: Option<&'a str>,
    pub task: Option<&'a str>,
    pub tls: Option<&'a str>,
    pub user_agent: Option<&'a str>,
    /// The number of lines that were dropped before this one.
    #[serde(skip_serializing_if = "is_zero")]
    pub dropped: u64,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde requires it")]
fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl AccessLog {
    /// Spawns a thread that writes the lines to `output`.
    pub fn new(output: impl Write + Send + 'static) -> AccessLog {
        let (lines, receiver) = sync_channel(MAX_QUEUED_LINES);
        let bytes = Arc::new(AtomicUsize::new(0));
        let unwritten = bytes.clone();
        std::thread::spawn(move || write(receiver, &unwritten, output));
        AccessLog {
            lines,
            bytes,
            dropped: AtomicU64::new(0),
        }
    }

    pub fn add(&self, mut entry: Entry<'_>) {
        entry.dropped = self.dropped.swap(0, Ordering::Relaxed);
        let line = serde_json::to_vec(&entry);
        let is_sent = line.is_ok_and(|line| self.send(line));
        if !is_sent {
            self.dropped.fetch_add(entry.dropped + 1, Ordering::Relaxed);
        }
    }

    fn send(&self, line: Vec<u8>) -> bool {
        let size = line.len() + 1;
        let fits = self.bytes.fetch_add(size, Ordering::Relaxed) + size <= MAX_QUEUED_BYTES;
        let is_sent = fits && self.lines.try_send(line).is_ok();
        if !is_sent {
            self.bytes.fetch_sub(size, Ordering::Relaxed);
        }
        is_sent
    }
}

/// Writes the queued lines in batches.
fn write(receiver: Receiver<Vec<u8>>, unwritten: &AtomicUsize, mut output: impl Write) {
    let mut block = Vec::new();
    while let Ok(first) = receiver.recv() {
        let more = receiver.try_iter().take(256);
        for line in std::iter::once(first).chain(more) {
            block.extend_from_slice(&line);
            block.push(b'\n');
        }
        // A write error is ignored, because it means that the log has no reader.
        output.write_all(&block).and_then(|()| output.flush()).ok();
        unwritten.fetch_sub(block.len(), Ordering::Relaxed);
        block.clear();
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, PipeReader, pipe};

    use super::*;

    fn entry(path: &str) -> Entry<'_> {
        Entry {
            time: String::new(),
            client: None,
            method: "GET",
            host: "example.com",
            path,
            status: 200,
            bytes: 0,
            duration: 0.5,
            router: None,
            service: None,
            task: None,
            tls: None,
            user_agent: None,
            dropped: 0,
        }
    }

    fn lines(reader: PipeReader) -> impl Iterator<Item = serde_json::Value> {
        let lines = BufReader::new(reader).lines();
        lines.map(|line| serde_json::from_str(&line.unwrap()).unwrap())
    }

    #[test]
    fn long_lines_do_not_fill_the_memory() {
        let (_reader, writer) = pipe().unwrap();
        let log = AccessLog::new(writer);
        let path = "x".repeat(MAX_QUEUED_BYTES / 4);
        for _ in 0..5 {
            log.add(entry(&path));
        }
        assert_eq!(log.dropped.load(Ordering::Relaxed), 2);
    }

    #[test]
    fn slow_reader_drops_lines_without_blocking() {
        let (reader, writer) = pipe().unwrap();
        let log = AccessLog::new(writer);
        // This is more than the pipe and the queue hold, so a blocking writer would hang here.
        for number in 0..20_000 {
            log.add(entry(&format!("/{number}")));
        }
        let mut lines = lines(reader);
        assert_eq!(lines.next().unwrap()["path"], "/0");
        let mut seen = 1;
        let last = lines
            .by_ref()
            .inspect(|_| seen += 1)
            .take(MAX_QUEUED_LINES)
            .last();
        assert!(last.is_some());
        log.add(entry("/after"));
        let after = lines.find(|line| line["path"] == "/after").unwrap();
        assert!(after["dropped"].as_u64().unwrap() > 0, "{after}");
    }
}
