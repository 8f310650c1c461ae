//! Decides when `skep status` warns that this node's connection table is nearly full, and defines the
//! warning's texts. `ebpf/loader/src/core/flow_eviction.rs` decides which connections are ended in a full
//! table.
//!
//! The texts contain no changing numbers, because the managers store a node's message each time it changes.

use std::time::Duration;

use skep_ebpf_loader::FlowReport;
use skep_model::api::advice::Advice;
use skep_model::api::finding::FindingId;

use crate::core::problems::Problem;

/// The warning is raised when the table is this full. It is cleared below `LOW_WATERMARK_PERCENT`.
const HIGH_WATERMARK_PERCENT: u64 = 80;
const LOW_WATERMARK_PERCENT: u64 = 70;
/// How long the warning stays after connections were evicted from the full table.
const EVICTION_WARNING_DURATION: Duration = Duration::from_secs(600);

const REMEDY: &str = "raise max-connections in this node's settings, and reboot it. If unwanted clients of \
                      published ports fill the table, block them with skep.ingress.allow. See who connects";

/// Remembers whether the flow table is nearly full, and when connections were last evicted.
#[derive(Debug, Default)]
pub struct FlowPressure {
    is_nearly_full: bool,
    evicted_at: Option<Duration>,
}

impl FlowPressure {
    /// Records the newest report on the flow table, and returns a warning if one is needed.
    pub fn update(&mut self, report: &FlowReport, now: Duration) -> Option<Problem> {
        let limit = report.limit;
        let percent = if self.is_nearly_full {
            LOW_WATERMARK_PERCENT
        } else {
            HIGH_WATERMARK_PERCENT
        };
        self.is_nearly_full = report.established * 100 >= u64::from(limit) * percent;
        if report.evicted > 0 {
            self.evicted_at = Some(now);
        }
        let text = if self
            .evicted_at
            .is_some_and(|at| now < at + EVICTION_WARNING_DURATION)
        {
            format!(
                "the table of connections was full recently (it holds {limit}), so idle connections were evicted"
            )
        } else if self.is_nearly_full {
            format!(
                "the table of connections is nearly full (it holds {limit}); in a full table, idle connections are evicted"
            )
        } else {
            return None;
        };
        Some(Problem::warning(
            FindingId::FlowTable,
            text,
            Advice::new(REMEDY, "skep flows"),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_remedy_names_the_setting_first() {
        let report = FlowReport {
            established: 1000,
            limit: 1000,
            ..FlowReport::default()
        };
        let problem = FlowPressure::default().update(&report, Duration::ZERO);
        assert!(
            format!("{problem:?}").contains("\"raise max-connections"),
            "{problem:?}"
        );
    }

    #[test]
    fn the_warning_comes_early_and_does_not_flap() {
        let mut pressure = FlowPressure::default();
        for (second, established, evicted, expected) in [
            (0, 790, 0, None),
            (10, 800, 0, Some("is nearly full")),
            (20, 750, 0, Some("is nearly full")),
            (30, 690, 0, None),
            (40, 750, 0, None),
            (50, 940, 60, Some("was full recently")),
            (640, 0, 0, Some("was full recently")),
            (650, 0, 0, None),
        ] {
            let report = FlowReport {
                established,
                evicted,
                limit: 1000,
                ..FlowReport::default()
            };
            let text = pressure
                .update(&report, Duration::from_secs(second))
                .map(|problem| problem.text);
            assert_eq!(text.is_some(), expected.is_some(), "{second}: {text:?}");
            assert!(
                text.unwrap_or_default().contains(expected.unwrap_or_default()),
                "{second}"
            );
        }
    }
}
