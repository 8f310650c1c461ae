//! Decides whether new IPv4 connections to the routing mesh take the *detour* through the host's firewall
//! (`docker_user.rs`).

use std::time::Duration;

/// How long the detour outlasts the last foreign rule. A reload of the firewall removes its rules for a
/// moment, and must not let clients bypass the new ones.
const HOLD_TIME: Duration = Duration::from_secs(300);

/// The result of a search for foreign rules (`foreign_rules.rs`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Search {
    NoRules,
    /// The host has such rules, or may have them. The text says why, for the log.
    Rules(String),
    /// Docker would drop every packet on the detour.
    ClosedByDocker {
        has_rules: bool,
    },
}

#[derive(Debug, Default)]
pub struct Detour {
    /// When a search last found rules. It is `None` while the detour is off.
    needed_at: Option<Duration>,
}

impl Detour {
    pub fn is_on(&self) -> bool {
        self.needed_at.is_some()
    }

    /// Records a search. `now` is the time since any fixed point.
    pub fn update(&mut self, search: &Search, now: Duration) {
        self.needed_at = match search {
            Search::NoRules => self.needed_at.filter(|at| now < *at + HOLD_TIME),
            Search::Rules(_) | Search::ClosedByDocker { has_rules: true } => Some(now),
            Search::ClosedByDocker { has_rules: false } => None,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detour_outlasts_a_reload_but_not_the_rules() {
        let rules = Search::Rules(String::new());
        let mut detour = Detour::default();
        for (now_s, search, is_on) in [
            (0, &Search::NoRules, false),
            (5, &rules, true),
            (300, &Search::NoRules, true),
            (301, &rules, true),
            (600, &Search::NoRules, true),
            (601, &Search::NoRules, false),
            (602, &rules, true),
            (603, &Search::ClosedByDocker { has_rules: false }, false),
            (604, &Search::ClosedByDocker { has_rules: true }, true),
        ] {
            detour.update(search, Duration::from_secs(now_s));
            assert_eq!(detour.is_on(), is_on, "after {now_s} s");
        }
    }
}
