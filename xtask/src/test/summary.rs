//! Formats the end of a test run: the slowest cluster tests, the time of each layer, skips and failures.
//! Decides whether the run passed.

use std::cmp::Reverse;
use std::fmt;
use std::time::Duration;

use anyhow::{Result, ensure};
use skep_tests::suite::report::Event;

use super::layer::Layer;

const MAX_SLOWEST: usize = 10;
/// An error may end with the logs of a whole cluster.
const MAX_ERROR_LINES: usize = 12;

/// The result of a layer that ran.
pub struct Outcome {
    pub layer: Layer,
    pub duration: Duration,
    pub result: Result<()>,
}

pub struct Summary {
    pub outcomes: Vec<Outcome>,
    /// The results of the tests in suites. nextest prints its own summaries.
    pub events: Vec<Event>,
}

impl Summary {
    /// Fails if a layer failed, or if something was skipped although `allow_skips` is false.
    pub fn check(&self, allow_skips: bool) -> Result<()> {
        let failed = self
            .outcomes
            .iter()
            .filter_map(|outcome| outcome.result.as_ref().err());
        let mut errors: Vec<String> = failed.map(|error| format!("{error:#}")).collect();
        for event in &self.events {
            if let Event::Skipped { name, reason } = event
                && !allow_skips
            {
                errors.push(format!("{name} cannot run: {reason}"));
            }
        }
        ensure!(errors.is_empty(), "{}", errors.join("\n       "));
        Ok(())
    }

    fn slowest(&self) -> Vec<(String, Duration)> {
        let passed = self.events.iter().filter_map(|event| match event {
            Event::Passed { name, duration } => Some((name.clone(), *duration)),
            Event::Built { test, duration } => Some((format!("the fixture of {test}"), *duration)),
            _ => None,
        });
        let mut passed: Vec<_> = passed.collect();
        passed.sort_by_key(|(_, duration)| Reverse(*duration));
        passed.truncate(MAX_SLOWEST);
        passed
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let slowest = self.slowest();
        if !slowest.is_empty() {
            writeln!(f, "\nslowest cluster tests")?;
        }
        for (name, duration) in slowest {
            writeln!(f, "{:>7.1} s  {name}", duration.as_secs_f64())?;
        }
        writeln!(f, "\nlayer     result   time")?;
        for outcome in &self.outcomes {
            let result = if outcome.result.is_ok() { "ok" } else { "FAILED" };
            let seconds = outcome.duration.as_secs_f64();
            writeln!(f, "{:<9} {result:<8} {seconds:.1} s", outcome.layer.name())?;
        }
        for event in &self.events {
            match event {
                Event::Built { .. } | Event::Passed { .. } => {}
                Event::Skipped { name, reason } => writeln!(f, "{name:<9} skipped  {reason}")?,
                Event::Failed { name, error } => {
                    writeln!(f, "test {name} ... FAILED")?;
                    for line in error.lines().take(MAX_ERROR_LINES) {
                        writeln!(f, "    {line:.500}")?;
                    }
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn summary(result: Result<()>, events: Vec<Event>) -> Summary {
        let outcomes = vec![Outcome {
            layer: Layer::Swarm,
            duration: Duration::ZERO,
            result,
        }];
        Summary { outcomes, events }
    }

    #[test]
    fn a_skip_is_listed_and_fails_only_a_strict_run() {
        let skip = Event::Skipped {
            name: "ebpf".into(),
            reason: "needs root".into(),
        };
        let summary = summary(Ok(()), vec![skip]);
        assert!(summary.to_string().contains("ebpf      skipped  needs root"));
        summary.check(true).unwrap();
        assert_eq!(
            summary.check(false).unwrap_err().to_string(),
            "ebpf cannot run: needs root"
        );
    }

    #[test]
    fn lists_each_failure_with_its_first_lines() {
        let failure = |name: &str, error: &str| Event::Failed {
            name: name.into(),
            error: error.into(),
        };
        let events = vec![failure("a", &"line\n".repeat(50)), failure("b", "why")];
        let summary = summary(Err(anyhow::anyhow!("exit status: 101")), events);
        let text = summary.to_string();
        assert_eq!(text.matches("line").count(), MAX_ERROR_LINES);
        assert!(text.ends_with("test b ... FAILED\n    why\n"));
        assert!(summary.check(true).is_err());
    }
}
