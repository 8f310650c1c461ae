//! The table of `bench operations`, with Skep's worst operation first.

use serde_json::json;

use super::recorder::{Comparison, Cost, PEER, SKEP};
use crate::bench::goal::{MEDIANS, format_median, format_ratio};
use crate::bench::report::{Report, table};
use crate::bench::statistics::{Median, median};

pub fn build(results: &[Comparison], seed: u64) -> Report {
    let head = "operation|peer|its ms|Skep's ms|wall time, Skep / peer|CPU time, Skep / peer";
    let line = |result: &Comparison| {
        let milliseconds = |side: usize| {
            let times = result.rounds.iter().map(|costs| 1000.0 * costs[side].wall);
            format_median(median(&Vec::from_iter(times)))
        };
        let times = [PEER, SKEP].map(milliseconds).join("|");
        let ratios = ratios(result).map(format_ratio).join("|");
        format!("{}|{}|{times}|{ratios}", result.name, result.peer)
    };
    let paragraphs = vec![
        table(head, worst_first(results).into_iter().map(line)),
        format!("{MEDIANS} The seed is {seed}."),
    ];
    Report::new(
        "operations",
        &json!({"seed": seed, "results": results}),
        paragraphs,
    )
}

/// The ratios of wall time and of CPU time. A round is left out if the peer has used less than a clock tick.
fn ratios(result: &Comparison) -> [Option<Median>; 2] {
    let measures: [fn(&Cost) -> f64; 2] = [|cost| cost.wall, |cost| cost.cpu];
    measures.map(|measure| {
        let rounds = result.rounds.iter().filter(|costs| measure(&costs[PEER]) > 0.0);
        median(&Vec::from_iter(
            rounds.map(|costs| measure(&costs[SKEP]) / measure(&costs[PEER])),
        ))
    })
}

fn worst_first(results: &[Comparison]) -> Vec<&Comparison> {
    let worst = |result: &Comparison| {
        let ratios = ratios(result).into_iter().flatten();
        ratios.map(|ratio| ratio.value).fold(0.0, f64::max)
    };
    let mut sorted = Vec::from_iter(results);
    sorted.sort_by(|a, b| worst(b).total_cmp(&worst(a)));
    sorted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_higher_of_both_ratios_decides_the_order() {
        let result = |name: &str, peer_cpu, wall, cpu| Comparison {
            name: name.to_string(),
            peer: "Swarm",
            rounds: vec![[
                Cost {
                    wall: 1.0,
                    cpu: peer_cpu,
                },
                Cost { wall, cpu },
            ]],
        };
        let results = [
            result("no tick", 0.0, 0.5, 9.0),
            result("slow", 1.0, 2.0, 0.1),
            result("costly", 1.0, 0.1, 3.0),
        ];
        let names = Vec::from_iter(worst_first(&results).iter().map(|result| &result.name));
        assert_eq!(names, ["costly", "slow", "no tick"]);
    }
}
