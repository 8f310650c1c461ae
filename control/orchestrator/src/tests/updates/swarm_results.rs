//! Repeats in the planner the updates that `tests/tests/oracle/generated_updates.rs` has run in Docker's Swarm.

use skep_model::*;

use super::scenario::{Scenario, TaskBehaviour};

const RESULTS: &str = include_str!("swarm_results.txt");

#[test]
fn generated_updates_end_as_in_swarm() {
    let lines = Vec::from_iter(RESULTS.lines().filter(|line| !line.starts_with('#')));
    assert!(lines.len() >= 30, "results are missing");
    for line in lines {
        let words: [&str; 10] = Vec::from_iter(line.split_whitespace()).try_into().expect(line);
        let [
            replicas,
            parallelism,
            order,
            delay,
            monitor,
            action,
            ratio,
            crash,
            swarm,
            skep,
        ] = words;
        let seconds = |word: &str| word.parse::<i64>().expect(line);
        let mut case = Scenario::plain(replicas.parse().expect(line));
        case.nodes = 1;
        case.update = UpdateConfig {
            parallelism: parallelism.parse().expect(line),
            order: UpdateOrder::parse(order).expect(line).into(),
            delay: seconds(delay) * SECOND,
            monitor: seconds(monitor) * SECOND,
            failure_action: FailureAction::parse(action).expect(line).into(),
            max_failure_ratio: ratio.parse().expect(line),
        };
        case.rollback.parallelism = 0;
        case.rollback.monitor = SECOND;
        case.restart.delay = Some(3_600 * SECOND);
        case.is_old_spec_healthy = true;
        case.courses = vec![match crash {
            "never" => TaskBehaviour::runs(),
            "start" => TaskBehaviour::FailsAfter(0),
            after => TaskBehaviour::ends(seconds(after)),
        }];
        let expected = if skep == "same" { swarm } else { skep };
        assert_eq!(Some(case.run()), UpdateState::parse(expected), "{line}");
    }
}
