//! Tests that an update spreads a service's tasks over the nodes, whatever its order is.

use proptest::prelude::*;

use super::script::run;

/// Runs the commands, which are separated by semicolons. Returns the node of each task of `web` that has this
/// desired and observed state, in slot order.
fn nodes_of(script: &str, state: &str) -> Vec<String> {
    let transcript = run(&format!("{script};settle;show tasks").replace(';', "\n"));
    let rows = transcript
        .lines()
        .map(|line| Vec::from_iter(line.split_whitespace()));
    rows.filter(|words| words.len() > 3 && words[0].starts_with("web.") && words[3] == state)
        .map(|words| words[2].to_string())
        .collect()
}

fn running_nodes(script: &str) -> Vec<String> {
    nodes_of(script, "RUNNING/RUNNING")
}

/// A script in which `web` and `other` grow while nodes join, so that the first nodes have the most tasks. It
/// ends with an update of `web`. `growth` has the number of new tasks of both services after each join.
fn grow_and_update(growth: &[(usize, usize)], options: &str) -> String {
    let mut script = format!("service create web --replicas 0 {options};service create other --replicas 0");
    let (mut web, mut other) = (0_usize, 0_usize);
    for (number, (more_web, more_other)) in growth.iter().enumerate() {
        web += more_web;
        other += more_other;
        let zone = number % 2;
        script.push_str(&format!(
            ";node add n{number} --label zone=z{zone};service update web --replicas {web};\
             service update other --replicas {other};settle"
        ));
    }
    script + ";service update web --env A=1"
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn an_update_spreads_tasks_evenly_in_either_order(
        growth in prop::collection::vec((0usize..4, 0usize..3), 2..5),
        parallelism in 0u64..4,
        has_zones in prop::bool::weighted(0.3),
    ) {
        let spread = if has_zones { "--spread node.labels.zone" } else { "" };
        let [start_first, stop_first] = ["start-first", "stop-first"].map(|order| {
            grow_and_update(&growth, &format!("--order {order} --parallelism {parallelism} {spread}"))
        });
        let replicas: usize = growth.iter().map(|(web, _)| web).sum();
        prop_assert_eq!(nodes_of(&start_first, "SHUTDOWN/SHUTDOWN").len(), replicas);
        let nodes = running_nodes(&start_first);
        prop_assert_eq!(nodes.len(), replicas);
        prop_assert_eq!(&nodes, &running_nodes(&stop_first));

        // With zones, the tasks are spread over the two zones first.
        let mut counts = vec![0; if has_zones { 2 } else { growth.len() }];
        let branches = counts.len();
        for node in &nodes {
            counts[node[1..].parse::<usize>().unwrap() % branches] += 1;
        }
        counts.sort_unstable();
        prop_assert!(counts[branches - 1] - counts[0] <= 1, "{:?}", nodes);
    }
}

#[test]
fn start_first_leaves_no_node_empty() {
    let script = grow_and_update(&[(3, 0), (0, 0), (0, 0)], "--order start-first");
    assert_eq!(running_nodes(&script), ["n1", "n2", "n0"]);
}

#[test]
fn a_successor_avoids_its_predecessor_only_if_they_may_conflict() {
    for (options, expected) in [
        ("", "n0"),
        ("--network 000000000000000000000host", "n1"),
        ("--publish 80:80/host", "n1"),
        ("--max-replicas 1", "n1"),
    ] {
        let script = grow_and_update(&[(1, 0), (0, 1)], &format!("--order start-first {options}"));
        assert_eq!(running_nodes(&script), [expected], "{options}");
    }
}
