//! Formats the lines of `docker service logs` with their timestamps (`--timestamps`), details such as the
//! task's id (`--details`), and frame headers. Also drops lines that the Engine repeats after an
//! interruption.
//!
//! A frame has one byte for the stream (1 is stdout, 2 is stderr), three zero bytes, a four-byte big-endian
//! length, and one log line.

use skep_model::{Task, Timestamp};

use super::time::parse_timestamp;

const HEADER_SIZE: usize = 8;
pub const STDOUT: u8 = 1;
pub const STDERR: u8 = 2;
/// The stream id for server errors. A client that receives a frame with this id prints its text as an error,
/// and exits.
pub const SYSTEM_ERROR: u8 = 3;
/// The max size of one log line. The Engine splits longer lines into parts, each with its own timestamp and
/// details (moby daemon/logger/copier.go).
const MAX_LINE_SIZE: usize = 16 << 10;
/// The max size of a buffered incomplete line. Without a limit, a worker could announce a frame of 4 GiB.
const MAX_BUFFERED: usize = 4 << 20;
/// The max amount by which log timestamps can be out of order, in nanoseconds. Lines get out of order because
/// stdout and stderr race. If a timestamp goes back by more than this amount, the clock was set back.
const MAX_REORDERING: Timestamp = 1_000_000_000;

/// The `key=value` pairs that identify the task on each line.
pub fn details(task: &Task) -> Vec<String> {
    vec![
        format!("com.docker.swarm.node.id={}", task.node_id),
        format!("com.docker.swarm.service.id={}", task.service_id),
        format!("com.docker.swarm.task.id={}", task.id),
    ]
}

/// The format of one task's log lines.
#[derive(Clone, Debug)]
pub struct LogFormat {
    /// The `key=value` pairs that identify the task (`--details`), or empty if the client did not request
    /// them. If details were requested, each line from the Engine starts with the Engine's own (possibly
    /// empty) details.
    pub details: Vec<String>,
    /// Whether the Engine's own details are dropped. `--log-opt env=` puts the values of variables there.
    pub hides_engine_details: bool,
    /// The Engine's lines start with a timestamp.
    pub engine_timestamps: bool,
    /// The client requested timestamps.
    pub timestamps: bool,
    /// Whether the task has a terminal. Its log is then a single stream without frame headers.
    pub tty: bool,
}

/// Converts the Engine's log stream to Swarm's format, chunk by chunk.
pub struct Rewriter {
    format: LogFormat,
    buffer: Vec<u8>,
    cursor: Cursor,
}

/// A log line from the Engine.
struct Line<'a> {
    stream: u8,
    at: Option<Timestamp>,
    /// The timestamp as the Engine wrote it, including the trailing space.
    time: &'a [u8],
    /// The details and the text.
    rest: &'a [u8],
}

/// The read position in a log, by line timestamps.
#[derive(Default)]
struct Cursor {
    /// The latest timestamp.
    at: Option<Timestamp>,
    /// The number of lines read with that timestamp.
    lines: usize,
    /// How many lines with the latest timestamp the Engine will send again after the log is resumed.
    repeated: usize,
}

impl Cursor {
    /// Advances the cursor to a line with the timestamp `at`. Returns false if the line was already read.
    fn is_new(&mut self, at: Option<Timestamp>) -> bool {
        let is_far_back = self
            .at
            .zip(at)
            .is_some_and(|(latest, at)| latest - at > MAX_REORDERING);
        if at == self.at && self.repeated > 0 {
            self.repeated -= 1;
            return false;
        }
        if at == self.at {
            self.lines += 1;
        } else if at > self.at || is_far_back {
            *self = Cursor {
                at,
                lines: 1,
                repeated: 0,
            };
        }
        true
    }
}

impl Rewriter {
    pub fn new(format: LogFormat) -> Rewriter {
        Rewriter {
            format,
            buffer: Vec::new(),
            cursor: Cursor::default(),
        }
    }

    /// Sets the start time, so that a resumed log skips lines from before `at`.
    pub fn start_at(&mut self, at: Timestamp) {
        self.cursor.at = Some(at);
    }

    /// Buffers a chunk, and returns the output for the lines that are now complete.
    pub fn push(&mut self, chunk: &[u8]) -> Vec<u8> {
        if self.format.tty && !self.format.engine_timestamps && self.format.details.is_empty() {
            // The lines need no rewriting, so pass the chunk on without waiting for a newline. Waiting would
            // hold back a terminal's prompt, which has no newline.
            return chunk.to_vec();
        }
        self.buffer.extend_from_slice(chunk);
        let mut out = Vec::new();
        let mut used = 0;
        while let Some((line, length)) = self.format.next_line(&self.buffer[used..]) {
            if self.cursor.is_new(line.at) {
                self.format.rewrite(&line, &mut out);
            }
            used += length;
        }
        self.buffer.drain(..used);
        out
    }

    pub fn is_overfull(&self) -> bool {
        self.buffer.len() > MAX_BUFFERED
    }

    /// Returns the incomplete last line, if the stream ended in mid-line.
    pub fn finish(&mut self) -> Vec<u8> {
        let mut out = Vec::new();
        let rest = std::mem::take(&mut self.buffer);
        if self.format.tty && !rest.is_empty() {
            let line = self.format.parse_line(STDOUT, &rest);
            if self.cursor.is_new(line.at) {
                self.format.rewrite(&line, &mut out);
            }
        }
        out
    }

    /// Prepares for reopening the Engine's log stream at the last line that was read. Returns the `since`
    /// parameter for the new request, or `None` if no line with a timestamp has been read yet.
    pub fn resume(&mut self) -> Option<String> {
        self.buffer.clear();
        self.cursor.repeated = self.cursor.lines;
        let at = self.cursor.at?;
        Some(format!("{}.{:09}", at / 1_000_000_000, at % 1_000_000_000))
    }
}

impl LogFormat {
    /// Parses the first line of the Engine's stream. Also returns the number of bytes consumed.
    fn next_line<'a>(&self, stream: &'a [u8]) -> Option<(Line<'a>, usize)> {
        if self.tty {
            let (_, text) = split_word(self.parse_line(STDOUT, stream).rest, !self.details.is_empty());
            let max_len = stream.len() - text.len() + MAX_LINE_SIZE;
            let end = match stream.iter().take(max_len).position(|byte| *byte == b'\n') {
                Some(at) => at + 1,
                None if stream.len() >= max_len => max_len,
                None => return None,
            };
            return Some((self.parse_line(STDOUT, &stream[..end]), end));
        }
        let header = stream.get(..HEADER_SIZE)?;
        let length = u32::from_be_bytes([header[4], header[5], header[6], header[7]]) as usize;
        let line = stream.get(HEADER_SIZE..HEADER_SIZE + length)?;
        Some((self.parse_line(header[0], line), HEADER_SIZE + length))
    }

    fn parse_line<'a>(&self, stream: u8, line: &'a [u8]) -> Line<'a> {
        let (time, rest) = split_word(line, self.engine_timestamps);
        let text = std::str::from_utf8(time).unwrap_or_default();
        let at = if self.engine_timestamps {
            parse_timestamp(text.trim_end())
        } else {
            None
        };
        let (time, rest) = if at.is_some() {
            (time, rest)
        } else {
            (&[][..], line)
        };
        Line {
            stream,
            // Ignore times before 1970, because the Engine cannot resume a log there.
            at: at.filter(|at| *at > 0),
            time,
            rest,
        }
    }

    /// Writes one line from the Engine: `[time ][details ]text`.
    fn rewrite(&self, line: &Line, out: &mut Vec<u8>) {
        let (engine_details, text) = split_word(line.rest, !self.details.is_empty());
        let time = if self.timestamps { line.time } else { &[] };
        let mut payload = time.to_vec();
        if !self.details.is_empty() {
            let engine_details = String::from_utf8_lossy(engine_details);
            let key = |pair: &str| pair.split('=').next().unwrap_or_default().to_string();
            let swarm_keys: Vec<String> = self.details.iter().map(|pair| key(pair)).collect();
            // If both the task's details and the Engine's details have a key, drop the Engine's pair.
            let engine_details = engine_details.trim_end().split(',').filter(|pair| {
                !self.hides_engine_details && !pair.is_empty() && !swarm_keys.contains(&key(pair))
            });
            let mut pairs: Vec<&str> = engine_details
                .chain(self.details.iter().map(String::as_str))
                .collect();
            pairs.sort_unstable();
            payload.extend_from_slice(pairs.join(",").as_bytes());
            payload.push(b' ');
        }
        payload.extend_from_slice(text);
        self.frame(line.stream, &payload, out);
    }

    /// Writes one line that does not come from the Engine.
    pub fn write(&self, stream: u8, text: &[u8], out: &mut Vec<u8>) {
        let mut payload = Vec::new();
        if !self.details.is_empty() {
            payload.extend_from_slice(self.details.join(",").as_bytes());
            payload.push(b' ');
        }
        payload.extend_from_slice(text);
        self.frame(stream, &payload, out);
    }

    fn frame(&self, stream: u8, payload: &[u8], out: &mut Vec<u8>) {
        if !self.tty {
            out.extend_from_slice(&[stream, 0, 0, 0]);
            out.extend_from_slice(&(payload.len() as u32).to_be_bytes());
        }
        out.extend_from_slice(payload);
    }
}

/// If `is_present`, splits off the first word, including its trailing space.
fn split_word(line: &[u8], is_present: bool) -> (&[u8], &[u8]) {
    let end = line.iter().position(|byte| *byte == b' ').map_or(0, |at| at + 1);
    line.split_at(if is_present { end } else { 0 })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn frame(stream: u8, text: &str) -> Vec<u8> {
        let mut out = Vec::new();
        let plain = LogFormat {
            details: Vec::new(),
            ..log_format(false, false)
        };
        plain.write(stream, text.as_bytes(), &mut out);
        out
    }

    fn log_format(timestamps: bool, tty: bool) -> LogFormat {
        LogFormat {
            details: vec!["b=c".to_string()],
            hides_engine_details: false,
            engine_timestamps: timestamps,
            timestamps,
            tty,
        }
    }

    /// A rewriter for a followed log whose client wants only the text.
    fn followed(tty: bool) -> Rewriter {
        Rewriter::new(LogFormat {
            details: Vec::new(),
            engine_timestamps: true,
            ..log_format(false, tty)
        })
    }

    #[test]
    fn detects_oversized_frame() {
        let mut log = Rewriter::new(log_format(false, false));
        log.push(&[0xff; MAX_LINE_SIZE]);
        assert!(!log.is_overfull());
        log.push(&vec![0; MAX_BUFFERED]);
        assert!(log.is_overfull());
    }

    #[test]
    fn the_details_of_the_engine_can_be_hidden() {
        let mut rewriter = Rewriter::new(LogFormat {
            hides_engine_details: true,
            ..log_format(false, false)
        });
        let line = frame(STDOUT, "PASSWORD=hunter2 text\n");
        assert_eq!(rewriter.push(&line), frame(STDOUT, "b=c text\n"));
    }

    #[test]
    fn details_follow_timestamp() {
        let mut rewriter = Rewriter::new(log_format(true, false));
        let out = rewriter.push(&frame(STDERR, "2026-11-24T06:32:22Z  an error\n"));
        assert_eq!(out, frame(STDERR, "2026-11-24T06:32:22Z b=c an error\n"));
        let mut rewriter = Rewriter::new(log_format(true, false));
        let out = rewriter.push(&frame(STDERR, "2026-11-24T06:32:22Z b=x,label=1 an error\n"));
        assert_eq!(out, frame(STDERR, "2026-11-24T06:32:22Z b=c,label=1 an error\n"));
    }

    #[test]
    fn tty_log_has_no_frames() {
        let mut rewriter = Rewriter::new(log_format(false, true));
        assert_eq!(rewriter.push(b" one\n tw"), b"b=c one\n");
        assert_eq!(rewriter.finish(), b"b=c tw");
    }

    #[test]
    fn resumes_after_last_line_read() {
        let line =
            |second: u32, text: &str| frame(STDOUT, &format!("2026-11-24T06:32:{second:02}.5Z {text}\n"));
        let mut log = followed(false);
        assert_eq!(log.resume(), None);
        let first = [line(1, "a"), line(2, "b"), line(2, "c")].concat();
        let torn = &line(3, "d")[..20];
        assert_eq!(
            log.push(&[&first, torn].concat()),
            [frame(STDOUT, "a\n"), frame(STDOUT, "b\n"), frame(STDOUT, "c\n")].concat()
        );
        assert_eq!(log.resume().as_deref(), Some("1795501922.500000000"));
        let again = [line(2, "b"), line(2, "c"), line(2, "new"), line(3, "d")].concat();
        assert_eq!(
            log.push(&again),
            [frame(STDOUT, "new\n"), frame(STDOUT, "d\n")].concat()
        );
    }

    #[test]
    fn backward_clock_step_drops_no_lines() {
        let line = |time: &str| frame(STDOUT, &format!("2026-11-24T{time}Z x\n"));
        let mut log = followed(false);
        assert!(!log.push(&line("09:00:00")).is_empty());
        assert!(!log.push(&line("06:00:00")).is_empty());
        // The timestamps of two streams may be slightly out of order.
        assert!(!log.push(&line("05:59:59.999")).is_empty());
        assert_eq!(log.resume().as_deref(), Some("1795500000.000000000"));
    }

    #[test]
    fn long_tty_line_is_split_with_timestamps() {
        let mut log = followed(true);
        let long = "x".repeat(MAX_LINE_SIZE);
        let stream =
            format!("2026-11-24T06:32:22.5Z {long}2026-11-24T06:32:22.5Z end\r\n2026-11-24T06:32:23.5Z $ ");
        let got: Vec<u8> = stream
            .as_bytes()
            .chunks(1000)
            .flat_map(|chunk| log.push(chunk))
            .collect();
        assert_eq!(String::from_utf8(got).unwrap(), format!("{long}end\r\n"));
        assert_eq!(log.finish(), b"$ ");
    }

    proptest! {
        #[test]
        fn output_is_independent_of_chunking(lines in prop::collection::vec("[a-z ]{0,20}\n", 0..8), cut in 1usize..40) {
            let stream: Vec<u8> = lines.iter().flat_map(|line| frame(STDOUT, &format!(" {line}"))).collect();
            let expected: Vec<u8> = lines.iter().flat_map(|line| frame(STDOUT, &format!("b=c {line}"))).collect();
            let mut rewriter = Rewriter::new(log_format(false, false));
            let got: Vec<u8> = stream.chunks(cut).flat_map(|chunk| rewriter.push(chunk)).collect();
            prop_assert_eq!(got, expected);
        }
    }
}
