//! Chooses what goes into an input: numbers at the limits of their types, words of the target's dictionary,
//! and awkward texts.

use skep_sim::SeededRng;

/// Texts that parsers often mishandle. Some characters take several bytes, and some change their length with
/// their case.
#[rustfmt::skip]
const AWKWARD: &[&str] = &[
    "", " ", "\t", "\0", "\r", "é", "İ", "K", "ß", "\u{a0}", "\u{2028}", "\u{1f41d}", ".", "..", "/", "//", "\\", "%", "%00", "%2e", "%2f",
    "%ff", "%C3%A9", "-", "+", "*", "?", "#", "$", "$1", "${", "@", ":", ",", ";", "=", "==", "!=", "!", "&&", "||", "`", "\"", "'", "(", ")",
    "[", "]", "{", "}", "{{", "}}", "NaN", "inf", "1e999", "0.0000000001", "true", "false", "0s", "1ns", "2562047h", "2562047h47m16s",
    "9999999999999999999999h", "0.0.0.0", "0.0.0.0/0", "255.255.255.255", "255.255.255.248/29", "::", "::1", "::/0", "8000::/1",
    "::ffff:10.0.0.1", "ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff", "0-65535",
];

pub struct Source<'a> {
    chance: &'a mut SeededRng,
    words: &'a [String],
}

impl<'a> Source<'a> {
    pub fn new(chance: &'a mut SeededRng, words: &'a [String]) -> Source<'a> {
        Source { chance, words }
    }

    /// A number below `limit`, or 0 if `limit` is 0.
    pub fn below(&mut self, limit: usize) -> usize {
        self.chance.below(limit.max(1))
    }

    pub fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == 0
    }

    pub fn pick<'t, T>(&mut self, all: &'t [T]) -> &'t T {
        &all[self.below(all.len())]
    }

    /// A number that is small, next to `near`, or at the limit of a type. It may be just outside of 64 bits.
    pub fn number(&mut self, near: i128) -> i128 {
        match self.below(10) {
            0 | 1 => self.below(6) as i128 - 1,
            2 => near.saturating_add(*self.pick(&[-1, 1])),
            3 => 10_i128.pow(self.below(19) as u32),
            4 | 5 => i128::from(i64::MAX),
            6 => *self.pick(&[i128::from(i64::MIN), i128::from(u64::MAX)]),
            _ => (1 << self.pick(&[7, 8, 15, 16, 24, 31, 32, 62, 63, 64])) - self.below(2) as i128,
        }
    }

    /// A word of the dictionary, or an awkward text if the dictionary is empty.
    pub fn word(&mut self) -> String {
        let words = self.words;
        match words {
            [] => self.awkward().to_string(),
            _ => self.pick(words).clone(),
        }
    }

    pub fn awkward(&mut self) -> &'static str {
        AWKWARD[self.below(AWKWARD.len())]
    }

    /// How often to repeat a chunk of `bytes` bytes. The largest counts show deep recursion and quadratic
    /// time.
    pub fn repeats(&mut self, bytes: usize) -> usize {
        let count = *self.pick(&[2, 2, 3, 3, 8, 17, 64, 65, 256, 1000, 30_000]);
        count.min(30_000 / bytes.max(1)).max(2)
    }
}
