//! Tests every kind of condition with a working object whose evidence then goes missing.

use super::{Step, cases, working};

/// Returns how a kind loses its evidence although the swarm has a leader, and the state that follows. `None`
/// if the leader's state is all the evidence.
fn loss_of_evidence(kind: &str) -> Option<(Step, &'static str)> {
    let loss: (Step, &str) = match kind {
        "service" | "published-port" | "encryption" | "policy" | "node" | "disks" => {
            (|s| s.run("node up n1;node unknown n1"), "unknown")
        }
        "floating-ip" => (|s| s.evidence.floating_ip_holders = None, "unknown"),
        "volume" => (|s| s.run("node down n1"), "unknown"),
        // A backup or a recovery point that does not arrive is itself the failure.
        "backup" | "standby" => (|s| s.run("advance 200000"), "failing"),
        "cron-job" | "route" | "certificate" | "managers" | "settings" | "alert-channel" => return None,
        _ => panic!("say how the kind {kind} loses its evidence"),
    };
    Some(loss)
}

#[test]
fn an_object_whose_evidence_is_missing_is_reported() {
    for case in cases() {
        let Some((lose, expected)) = loss_of_evidence(case.kind) else {
            continue;
        };
        let mut swarm = working(&case);
        let before = swarm.texts();
        lose(&mut swarm);
        let states = swarm.states(case.kind);
        assert!(states.contains(&expected), "{}: {states:?}", case.kind);
        assert!(swarm.texts().len() > before.len(), "{}: {before:?}", case.kind);
    }
}

#[test]
fn without_a_leader_every_other_object_is_unknown() {
    for case in cases().into_iter().filter(|case| case.kind != "floating-ip") {
        let mut swarm = working(&case);
        swarm.evidence.is_stale = true;
        let states = swarm.states(case.kind);
        assert!(
            states.iter().all(|state| *state == "unknown"),
            "{}: {states:?}",
            case.kind
        );
        assert_eq!(swarm.texts().len(), 1, "{}", case.kind);
    }
}
