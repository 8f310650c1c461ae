//! Tests one way between two nodes. Decides when the way counts as broken, in which direction, and when it is tested again.
//!
//! A test run first sends a small packet, which the other node answers. The run then sends a packet of the full container MTU.

use std::time::Duration;

use super::frame::Word;

/// How many unanswered packets are sent before the network is blamed.
const ASKS: u32 = 5;
/// The pause between two packets of a run.
const PAUSE: Duration = Duration::from_secs(1);
/// A broken way is tested again after this time. A working way waits longer ([`Check::rest`]).
const AGAIN: Duration = Duration::from_secs(10);
/// How many more packets are sent when a way that worked falls silent. Either direction may be broken. The extra packets give the
/// other node time to test the way, too, which shows the direction.
const DOUBT: u32 = 18;
/// The other node tests a broken way at least once in this time. So if nothing arrives for this long, its packets are being lost.
const RECENT: Duration = Duration::from_secs(20);
/// If the other node repeats a question this often, it does not receive our answers.
const REPEATS: u32 = 3;

/// How a way is broken. `Here` is this node, and `There` is the other node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Broken {
    /// Nothing comes from the other node. It is not known whether that node hears this one.
    NotHere,
    NotThere,
    /// Small packets pass, but large ones from the other node do not arrive.
    LargeNotHere,
    LargeNotThere,
}

#[derive(Debug)]
pub struct Check {
    due: Duration,
    /// The time between two tests of a working way.
    rest: Duration,
    /// When this run began.
    begun: Duration,
    /// Whether the way was in use before this node began to test it.
    is_old: bool,
    /// The number of this run. Only answers with this number count.
    number: u64,
    asked: u32,
    /// Whether small packets have passed in this run.
    passes: bool,
    /// Whether a large packet of this run has arrived at the other node.
    large_came: bool,
    heard: Option<Duration>,
    /// The number of the other node's last run, and how often that node has asked in it.
    theirs: (u64, u32),
    is_done: bool,
    broken: Option<Broken>,
}

impl Check {
    /// `is_old` says that the other node has been up for a while, so it might not run its own test at the same time.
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

    /// Begins a new run at once.
    pub fn begin(&mut self, now: Duration) {
        self.end(now);
    }

    /// Begins a new run at once, unless a run is under way.
    pub fn hasten(&mut self, now: Duration) {
        if self.asked == 0 {
            self.due = self.due.min(now);
        }
    }

    /// Replaces the last result with the earlier result `before`.
    pub fn forget(&mut self, before: Option<Broken>) {
        self.broken = before;
    }

    /// Sets how often the way is tested while it works.
    pub fn rests(&mut self, rest: Duration, now: Duration) {
        if rest < self.rest && self.asked == 0 {
            self.due = self.due.min(now + rest);
        }
        self.rest = rest;
    }

    /// Whether the way is broken, or many questions in a row got no answer.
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

    /// Whether a run has come to a result.
    pub fn is_done(&self) -> bool {
        self.is_done
    }

    pub fn broken(&self) -> Option<Broken> {
        self.broken
    }

    /// Returns the question to send now, and its number. The caller must pass a `number` that was never used before.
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

    /// Whether packets come from the other node. Packets from before the way broke do not count.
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
