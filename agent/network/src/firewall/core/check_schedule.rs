//! Decides whether a regular check of the firewall is needed. A check starts about eight programs, which
//! costs an idle node more than anything but its probes.

/// Even without a sign of a change, at most this many checks in a row are skipped.
const MAX_SKIPS: u32 = 11;

/// Facts about the host that the agent can read without starting a program.
#[derive(Debug, Clone, Copy)]
pub struct Signs {
    /// Whether nftables may have changed since the last call.
    pub has_events: bool,
    /// Whether iptables-legacy is in use. Its changes cause no events.
    pub has_legacy_tables: bool,
    /// Whether the last check has left something to repair.
    pub has_problems: bool,
    pub is_forwarding_ipv4: bool,
    pub is_forwarding_ipv6: bool,
}

#[derive(Debug, Default)]
pub struct CheckSchedule {
    skips_left: u32,
    was_forwarding_ipv6: bool,
}

impl CheckSchedule {
    /// Returns whether to check now. `is_requested` means that an event needs the check.
    pub fn take_due(&mut self, is_requested: bool, signs: Signs) -> bool {
        let is_due = is_requested
            || self.skips_left == 0
            || signs.has_events
            || signs.has_legacy_tables
            || signs.has_problems
            || !signs.is_forwarding_ipv4
            || signs.is_forwarding_ipv6 != self.was_forwarding_ipv6;
        self.was_forwarding_ipv6 = signs.is_forwarding_ipv6;
        self.skips_left = if is_due { MAX_SKIPS } else { self.skips_left - 1 };
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CALM: Signs = Signs {
        has_events: false,
        has_legacy_tables: false,
        has_problems: false,
        is_forwarding_ipv4: true,
        is_forwarding_ipv6: false,
    };

    #[test]
    fn unchanged_host_is_checked_rarely() {
        let mut schedule = CheckSchedule::default();
        let checks = Vec::from_iter((0..30).filter(|_| schedule.take_due(false, CALM)));
        assert_eq!(checks, [0, 12, 24]);
    }

    #[test]
    fn any_sign_of_a_change_causes_a_check() {
        let changes: [fn(&mut Signs); 5] = [
            |signs| signs.has_events = true,
            |signs| signs.has_legacy_tables = true,
            |signs| signs.has_problems = true,
            |signs| signs.is_forwarding_ipv4 = false,
            |signs| signs.is_forwarding_ipv6 = true,
        ];
        for change in changes {
            let mut schedule = CheckSchedule::default();
            assert!(schedule.take_due(false, CALM));
            assert!(schedule.take_due(true, CALM));
            let mut signs = CALM;
            change(&mut signs);
            assert!(schedule.take_due(false, signs), "{signs:?}");
        }
    }
}
