//! Decides whether new IPv4 connections to the routing mesh take the *detour* through the host's firewall
//! (`docker_user.rs`).

use std::time::Duration;

use super::recent_rules::RecentRules;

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
    rules: RecentRules,
}

impl Detour {
    pub fn is_on(&self) -> bool {
        self.rules.exist()
    }

    /// Records a search. `now` is the time since any fixed point.
    pub fn update(&mut self, search: &Search, now: Duration) {
        match search {
            Search::NoRules => self.rules.update(false, now),
            Search::Rules(_) | Search::ClosedByDocker { has_rules: true } => self.rules.update(true, now),
            Search::ClosedByDocker { has_rules: false } => self.rules = RecentRules::default(),
        }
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
