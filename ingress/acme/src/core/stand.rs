//! Chooses the next request to the ACME server for one order. The choice depends only on the order's state at the server and on
//! whether all gateways have the challenge responses, so a new leader makes the same choice.

use std::collections::BTreeMap;

use skep_orchestrator::gateway::gateway;
use skep_orchestrator::state::{ClusterState, is_wanted, serves};

use super::names::Names;
use super::stock::Answer;

/// Seconds after which an unfinished order is abandoned.
pub const PATIENCE: i64 = 3600;

/// An order's status at the server (RFC 8555, 7.1.6).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stand {
    /// The server will validate these challenges, or is validating them.
    Open(Vec<Proof>),
    /// All names are validated, and the server waits for the public key.
    Ready,
    Processing,
    /// The certificate can be fetched.
    Issued,
    Failed(Refusal),
}

/// Why an order failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// The server's error message.
    pub text: String,
    /// The names that failed validation. Empty if the server does not say.
    pub names: Names,
}

/// A domain, and the challenge response that proves the swarm's control of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proof {
    pub domain: String,
    /// The key authorization (RFC 8555, 8.1).
    pub authorization: String,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Move<'a> {
    /// Store these challenge responses, so that the gateways receive them.
    Post(Vec<&'a Proof>),
    /// All gateways have the responses, so ask the server to validate them.
    Tell,
    Finalize,
    Fetch,
    Wait,
    Fail(&'a Refusal),
}

/// `followed` is the Raft index that all reachable gateways have applied, or `None` if there is no gateway.
pub fn next<'a>(stand: &'a Stand, answers: &[Answer], followed: Option<u64>) -> Move<'a> {
    let proofs = match stand {
        Stand::Open(proofs) => proofs,
        Stand::Ready => return Move::Finalize,
        Stand::Processing => return Move::Wait,
        Stand::Issued => return Move::Fetch,
        Stand::Failed(error) => return Move::Fail(error),
    };
    let posted = |proof: &&Proof| {
        answers
            .iter()
            .find(|answer| answer.authorization == proof.authorization)
    };
    let missing: Vec<&Proof> = proofs.iter().filter(|proof| posted(proof).is_none()).collect();
    if !missing.is_empty() {
        return Move::Post(missing);
    }
    let newest = proofs
        .iter()
        .filter_map(|proof| posted(&proof))
        .map(|answer| answer.version)
        .max();
    match newest {
        Some(newest) if followed.is_some_and(|followed| followed >= newest) => Move::Tell,
        _ => Move::Wait,
    }
}

/// The lowest Raft index that the nodes with a gateway have applied, ignoring nodes that are down. `None` if no gateway runs, so that validation would fail. `tables` comes from [`skep_control::Manage::tables`].
pub fn followed(state: &ClusterState, tables: &BTreeMap<String, u64>) -> Option<u64> {
    let gateway = gateway(state)?;
    let tasks = state
        .tasks
        .values()
        .filter(|task| task.service_id == gateway.id && is_wanted(task));
    tasks.clone().find(|task| serves(state, task))?;
    let nodes = tasks.filter(|task| state.may_run(&task.node_id));
    nodes
        .map(|task| tables.get(&task.node_id).copied().unwrap_or(0))
        .min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_server_looks_when_all_gateways_have_the_answers() {
        let proof = |domain: &str| Proof {
            domain: domain.to_string(),
            authorization: format!("{domain}.key"),
        };
        let answer = |domain: &str, version| Answer {
            id: String::new(),
            version,
            domain: domain.to_string(),
            authorization: format!("{domain}.key"),
        };
        let (a, b) = (proof("a"), proof("b"));
        let open = Stand::Open(vec![a.clone(), b.clone()]);
        assert_eq!(next(&open, &[], Some(9)), Move::Post(vec![&a, &b]));
        assert_eq!(next(&open, &[answer("a", 5)], Some(9)), Move::Post(vec![&b]));
        let both = [answer("a", 5), answer("b", 7)];
        assert_eq!(next(&open, &both, Some(6)), Move::Wait);
        assert_eq!(next(&open, &both, None), Move::Wait, "no gateway runs");
        assert_eq!(next(&open, &both, Some(7)), Move::Tell);
        assert_eq!(
            next(&Stand::Open(vec![]), &[], Some(9)),
            Move::Wait,
            "it has seen all and not said so yet"
        );
        assert_eq!(next(&Stand::Ready, &[], None), Move::Finalize);
        assert_eq!(next(&Stand::Issued, &[], None), Move::Fetch);
        let refusal = Refusal {
            text: "no".into(),
            names: Names::new(),
        };
        assert_eq!(
            next(&Stand::Failed(refusal.clone()), &[], None),
            Move::Fail(&refusal)
        );
    }
}
