//! Writes metrics in the text format of Prometheus, version 0.0.4.

use std::fmt::{Display, Write};

pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Counter,
    Gauge,
    Histogram,
}

pub type Label<'a> = (&'a str, &'a str);

/// Builds a response in the text format.
#[derive(Clone, Debug, Default)]
pub struct TextEncoder(String);

/// The lines of one metric. Its `HELP` and `TYPE` lines are written with the first sample.
pub struct Family<'a> {
    text: &'a mut String,
    name: &'a str,
    header: Option<(Kind, &'a str)>,
}

impl TextEncoder {
    pub fn family<'a>(&'a mut self, name: &'a str, kind: Kind, help: &'a str) -> Family<'a> {
        Family {
            text: &mut self.0,
            name,
            header: Some((kind, help)),
        }
    }

    pub fn gauge<'a>(&'a mut self, name: &'a str, help: &'a str) -> Family<'a> {
        self.family(name, Kind::Gauge, help)
    }

    pub fn counter<'a>(&'a mut self, name: &'a str, help: &'a str) -> Family<'a> {
        self.family(name, Kind::Counter, help)
    }

    pub fn finish(self) -> String {
        self.0
    }
}

impl Family<'_> {
    pub fn add(&mut self, labels: &[Label<'_>], value: impl Display) {
        self.add_with_suffix("", labels, value);
    }

    /// Adds a sample whose name has a `suffix`, such as a histogram's `_bucket`.
    pub fn add_with_suffix(&mut self, suffix: &str, labels: &[Label<'_>], value: impl Display) {
        let name = self.name;
        if let Some((kind, help)) = self.header.take() {
            let kind = match kind {
                Kind::Counter => "counter",
                Kind::Gauge => "gauge",
                Kind::Histogram => "histogram",
            };
            self.line(format_args!("# HELP {name} {help}"));
            self.line(format_args!("# TYPE {name} {kind}"));
        }
        let labels: Vec<String> = labels
            .iter()
            .map(|(name, value)| format!("{name}=\"{}\"", escape(value)))
            .collect();
        match labels.as_slice() {
            [] => self.line(format_args!("{name}{suffix} {value}")),
            labels => self.line(format_args!("{name}{suffix}{{{}}} {value}", labels.join(","))),
        }
    }

    fn line(&mut self, line: std::fmt::Arguments<'_>) {
        // Writing to a string cannot fail.
        writeln!(self.text, "{line}").ok();
    }
}

fn escape(value: &str) -> String {
    value
        .replace('\\', "\\\\")
        .replace('"', "\\\"")
        .replace('\n', "\\n")
}

/// Prometheus counts times in seconds.
pub fn seconds(nanoseconds: u64) -> f64 {
    nanoseconds as f64 / 1e9
}
