//! Tests the path between two nodes. Decides whether the path is broken, in which direction, and when to test it again.
//!
//! A test run first sends a small request, which the other node answers. The run then sends a request of the full container MTU.

use std::time::Duration;

use super::frame::Word;

/// How many requests must go unanswered before the path counts as broken.
const ASKS: u32 = 5;
/// The pause between two requests of a test run.
const PAUSE: Duration = Duration::from_secs(1);
/// A broken path is tested again after this time. A working path is tested less often ([`Check::rest`]).
const AGAIN: Duration = Duration::from_secs(10);
/// How many extra requests are sent when a working path stops answering. Sending them delays the verdict, so the other node has time
/// to start its own test. If that node's requests arrive here, only the outgoing direction is broken.
const DOUBT: u32 = 18;
/// The other node retests a broken path at least this often. So if nothing arrives for this long, the incoming direction is broken.
const RECENT: Duration = Duration::from_secs(20);
/// If the other node sends the same request this many times, our responses are not reaching it.
const REPEATS: u32 = 3;

/// The direction in which a path is broken, as seen from this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Broken {
    /// No packets arrive from the other node. The opposite direction may or may not work.
    NotHere,
    NotThere,
    /// Small packets pass, but large ones from the other node do not arrive.
    LargeNotHere,
    LargeNotThere,
}

#[derive(Debug)]
pub struct Check {
    due: Duration,
    /// The time between two tests while the path works.
    rest: Duration,
    /// The time at which the current test run began.
    begun: Duration,
    /// Whether the path was already in use before this node began to test it.
    is_old: bool,
    /// The id of the current test run. Responses with another id are ignored.
    number: u64,
    asked: u32,
    /// Whether a small request was answered in the current test run.
    passes: bool,
    /// Whether the other node has confirmed that it received a large request in the current test run.
    large_came: bool,
    heard: Option<Duration>,
    /// The id of the other node's latest test run, and how many requests of that run have arrived here.
    theirs: (u64, u32),
    is_done: bool,
    broken: Option<Broken>,
}

impl Check {
    /// Set `is_established` if the other node has been up for a while. Such a node might not be testing the path at the same time.
    pub fn new(now: Duration, rest: Duration, is_old: bool) -> Self {
        Self {
            due: now,
            rest,
            begun: now,
            is_old,
            number: 0,
            asked: 0,
            passes: false,
            large_came: false,
            heard: None,
            theirs: (0, 0),
            is_done: false,
            broken: None,
        }
    }

    /// Abandons the current test run, and starts a new one at once.
    pub fn begin(&mut self, now: Duration) {
        self.end(now);
    }

    /// Starts a new test run at once, unless one is already in progress.
    pub fn hasten(&mut self, now: Duration) {
        if self.asked == 0 {
            self.due = self.due.min(now);
        }
    }

    /// Discards the latest test result, and restores the earlier result `before`.
    pub fn forget(&mut self, before: Option<Broken>) {
        self.broken = before;
    }

    /// Sets the time between two tests of a working path.
    pub fn rests(&mut self, rest: Duration, now: Duration) {
        if rest < self.rest && self.asked == 0 {
            self.due = self.due.min(now + rest);
        }
        self.rest = rest;
    }

    /// Whether the path is broken, or at least `ASKS` consecutive requests got no response.
    pub fn is_suspect(&self) -> bool {
        self.broken.is_some() || self.asked >= ASKS
    }

    fn end(&mut self, next: Duration) {
        (self.asked, self.passes, self.large_came) = (0, false, false);
        self.due = next;
    }

    pub fn due(&self) -> Duration {
        self.due
    }

    /// Whether at least one test run has finished.
    pub fn is_done(&self) -> bool {
        self.is_done
    }

    pub fn broken(&self) -> Option<Broken> {
        self.broken
    }

    /// Returns the request that is due now, with the id of its test run. A new run uses `run_id`, which must never repeat.
    pub fn poll(&mut self, now: Duration, number: u64) -> Option<(Word, u64)> {
        if now < self.due {
            return None;
        }
        if self.asked >= ASKS && !(self.is_unclear(now) && self.asked < ASKS + DOUBT) {
            self.broken = Some(self.verdict(now));
            self.is_done = true;
            self.end(now + AGAIN);
            return None;
        }
        if self.asked == 0 && !self.passes {
            (self.number, self.begun) = (number, now);
        }
        self.asked += 1;
        self.due = now + PAUSE;
        let word = if self.passes { Word::AskLarge } else { Word::Ask };
        Some((word, self.number))
    }

    fn has_worked(&self) -> bool {
        self.broken.is_none() && (self.is_done || self.is_old)
    }

    /// Whether packets arrive from the other node. Packets that arrived before the path broke are ignored.
    fn hears(&self, now: Duration) -> bool {
        let since = if self.has_worked() {
            self.begun
        } else {
            now.saturating_sub(RECENT)
        };
        self.heard.is_some_and(|at| at >= since)
    }

    fn is_unclear(&self, now: Duration) -> bool {
        !self.passes && self.has_worked() && !self.hears(now)
    }

    fn verdict(&self, now: Duration) -> Broken {
        let hears = self.hears(now);
        match (self.passes, self.large_came) {
            (false, _) if hears => Broken::NotThere,
            (false, _) => Broken::NotHere,
            (true, true) => Broken::LargeNotHere,
            (true, false) => Broken::LargeNotThere,
        }
    }

    /// Records a packet from the other node.
    pub fn hear(&mut self, word: Word, number: u64, now: Duration) {
        self.heard = Some(now);
        let is_answer = number == self.number && self.asked > 0;
        match word {
            Word::Ask | Word::AskLarge => self.count(number, now),
            Word::Answer if is_answer && !self.passes => {
                self.passes = true;
                self.asked = 0;
                self.due = now;
            }
            Word::LargeCame if is_answer => self.large_came = true,
            Word::AnswerLarge if is_answer && self.passes => {
                self.broken = None;
                self.is_done = true;
                self.end(now + self.rest);
            }
            Word::Answer | Word::LargeCame | Word::AnswerLarge => {}
        }
    }

    fn count(&mut self, number: u64, now: Duration) {
        let (known, count) = self.theirs;
        self.theirs = (number, if known == number { count + 1 } else { 1 });
        if self.theirs.1 == REPEATS && self.asked == 0 {
            self.due = self.due.min(now);
        }
    }
}
