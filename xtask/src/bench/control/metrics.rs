//! Lists the metrics of `bench control`, each with its goal and its number of rounds.

use anyhow::Result;

use super::test_swarm::TestSwarm;
use super::{faults, operations, overload};

type MeasureFn = fn(&TestSwarm) -> Result<f64>;

#[derive(Clone, Copy)]
pub enum Measure {
    Both(MeasureFn),
    /// A measurement that runs only on Skep's nodes.
    SkepOnly(MeasureFn),
}

/// The goal that Skep's result must meet.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Goal {
    /// The max ratio to Swarm's result in the same round.
    Ratio(f64),
    /// The max value, in the metric's unit.
    AtMost(f64),
    /// The result is only reported.
    None,
}

pub struct Metric {
    pub name: &'static str,
    pub measure: Measure,
    pub goal: Goal,
    /// The max number of rounds. Some measurements take minutes.
    pub rounds: usize,
    /// Whether the measurement is slow at any size, because it waits for a node's timeout or builds
    /// additional swarms.
    pub is_slow: bool,
}

impl Metric {
    const fn slow(self) -> Metric {
        Metric {
            is_slow: true,
            ..self
        }
    }
}

const fn both(name: &'static str, measure: MeasureFn, goal: Goal, rounds: usize) -> Metric {
    Metric {
        name,
        measure: Measure::Both(measure),
        goal,
        rounds,
        is_slow: false,
    }
}

const fn skep_only(name: &'static str, measure: MeasureFn, goal: Goal, rounds: usize) -> Metric {
    Metric {
        name,
        measure: Measure::SkepOnly(measure),
        goal,
        rounds,
        is_slow: false,
    }
}

pub const ALL: &[Metric] = &[
    skep_only(
        "six containers by docker run",
        operations::baseline,
        Goal::None,
        usize::MAX,
    ),
    both(
        "swarm init to the first container",
        operations::first_container,
        Goal::Ratio(1.0),
        usize::MAX,
    ),
    both("create 6", operations::create, Goal::Ratio(1.0), usize::MAX),
    both("remove 6", operations::remove, Goal::Ratio(0.9), usize::MAX),
    both(
        "scale 6 to 30",
        operations::scale_up,
        Goal::Ratio(0.9),
        usize::MAX,
    ),
    both(
        "scale 30 to 6",
        operations::scale_down,
        Goal::Ratio(0.9),
        usize::MAX,
    ),
    both(
        "update 6, one at a time",
        operations::update,
        Goal::Ratio(0.4),
        usize::MAX,
    ),
    both(
        "killed container replaced",
        operations::replace,
        Goal::Ratio(0.7),
        usize::MAX,
    ),
    both(
        "list 50 services, leader (ms)",
        operations::list_leader,
        Goal::Ratio(1.0),
        usize::MAX,
    ),
    both(
        "list 50 services, follower (ms)",
        operations::list_follower,
        Goal::Ratio(1.0),
        usize::MAX,
    ),
    both(
        "50 waiting commands (cores)",
        operations::waiting_commands_cpu,
        Goal::AtMost(0.5),
        2,
    ),
    skep_only(
        "create 120 by docker run",
        operations::baseline_many,
        Goal::None,
        3,
    ),
    both("create 120", operations::create_many, Goal::Ratio(0.7), 3),
    both(
        "first 360 of create 1,000",
        operations::create_thousand,
        Goal::Ratio(0.67),
        1,
    )
    .slow(),
    both(
        "leader killed to next write",
        faults::leader_to_write,
        // The election alone takes 2.5 to 3.1 s (`control/manager/src/raft/timing.rs`).
        Goal::AtMost(3.5),
        usize::MAX,
    )
    .slow(),
    both(
        "leader killed to tasks elsewhere",
        faults::leader_to_tasks,
        Goal::AtMost(18.0),
        2,
    )
    .slow(),
    both(
        "node killed to tasks elsewhere",
        faults::follower_to_tasks,
        Goal::AtMost(13.0),
        2,
    )
    .slow(),
    skep_only(
        "leader restarted: writes refused",
        faults::leader_restart_refusals,
        Goal::AtMost(0.0),
        2,
    ),
    both(
        "CPU overloaded: changes of leader",
        overload::leader_changes,
        Goal::AtMost(0.0),
        1,
    ),
    both(
        "CPU overloaded: commands failed",
        overload::failures,
        Goal::AtMost(0.0),
        1,
    ),
    both(
        "CPU overloaded: p99 of a write",
        overload::p99_write_time,
        Goal::Ratio(1.0),
        1,
    ),
    both(
        "cut for 60 s, back to Ready",
        faults::cut_to_ready,
        Goal::AtMost(5.0),
        1,
    )
    .slow(),
    both(
        "cut for 60 s, writes refused",
        faults::cut_refusals,
        Goal::AtMost(0.0),
        1,
    ),
];
