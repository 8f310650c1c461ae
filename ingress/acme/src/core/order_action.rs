//! Chooses the next request to the ACME server for one order. The choice depends only on the order's state at
//! the server and on whether all gateways have the challenge responses, so a new leader makes the same
//! choice.

use std::collections::BTreeMap;

use skep_model::NodeId;
use skep_orchestrator::gateway::gateway;
use skep_orchestrator::state::{ClusterState, serves, should_run};
use skep_routing::certificate::Names;

use super::inventory::ChallengeResponse;

/// Seconds after which an unfinished order is abandoned.
pub const ORDER_TIMEOUT: i64 = 3600;

/// An order's status at the server (RFC 8555, 7.1.6).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OrderState {
    /// The server will validate these challenges, or is validating them.
    Pending(Vec<PendingChallenge>),
    /// All names are validated, and the server waits for the public key.
    Ready,
    Processing,
    /// The certificate can be fetched.
    Issued,
    Failed(OrderFailure),
}

/// Why an order failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OrderFailure {
    /// The server's error message.
    pub text: String,
    /// The names that failed validation. Empty if the server does not say.
    pub names: Names,
}

/// A domain, and the challenge response that proves the swarm's control of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingChallenge {
    pub domain: String,
    /// The key authorization (RFC 8555, 8.1).
    pub authorization: String,
    /// The value of the TXT record, if the domain is validated through DNS and not by a gateway.
    pub dns_value: Option<String>,
}

#[derive(Debug, PartialEq, Eq)]
pub enum OrderAction<'a> {
    /// Store these challenge responses, so that the gateways receive them.
    Publish(Vec<&'a PendingChallenge>),
    /// All gateways have the challenge responses. Publish the TXT records of these challenges, if there are
    /// any, and then ask the ACME server to validate the challenges.
    Validate(&'a [PendingChallenge]),
    Finalize,
    Fetch,
    Wait,
    Fail(&'a OrderFailure),
}

/// Chooses the next action for an order. `applied_index` is the Raft index that all reachable gateways have
/// applied, or `None` if there is no gateway.
pub fn next_action<'a>(
    state: &'a OrderState,
    responses: &[ChallengeResponse],
    applied_index: Option<u64>,
) -> OrderAction<'a> {
    let challenges = match state {
        OrderState::Pending(challenges) if challenges.is_empty() => return OrderAction::Wait,
        OrderState::Pending(challenges) => challenges,
        OrderState::Ready => return OrderAction::Finalize,
        OrderState::Processing => return OrderAction::Wait,
        OrderState::Issued => return OrderAction::Fetch,
        OrderState::Failed(error) => return OrderAction::Fail(error),
    };
    let mut missing = Vec::new();
    let mut are_applied = true;
    for challenge in challenges
        .iter()
        .filter(|challenge| challenge.dns_value.is_none())
    {
        let is_match = |response: &&ChallengeResponse| response.authorization == challenge.authorization;
        match responses.iter().find(is_match) {
            Some(response) => are_applied &= applied_index.is_some_and(|index| index >= response.version),
            None => missing.push(challenge),
        }
    }
    if !missing.is_empty() {
        OrderAction::Publish(missing)
    } else if are_applied {
        OrderAction::Validate(challenges)
    } else {
        OrderAction::Wait
    }
}

/// The lowest Raft index that the nodes with a gateway have applied, ignoring nodes that are down. Returns
/// `None` if no gateway runs, in which case validation would fail. `applied` comes from
/// [`skep_manager::ManagerApi::applied_indexes`].
pub fn gateway_applied_index(state: &ClusterState, applied: &BTreeMap<NodeId, u64>) -> Option<u64> {
    let gateway = gateway(state)?;
    let tasks = state
        .tasks
        .values()
        .filter(|task| task.service_id == gateway.id && should_run(task));
    tasks.clone().find(|task| serves(state, task))?;
    let nodes = tasks.filter(|task| state.may_run(&task.node_id));
    nodes
        .map(|task| applied.get(&task.node_id).copied().unwrap_or(0))
        .min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validation_waits_for_all_gateways() {
        let challenge = |domain: &str| PendingChallenge {
            dns_value: None,
            domain: domain.to_string(),
            authorization: format!("{domain}.key"),
        };
        let response = |domain: &str, version| ChallengeResponse {
            id: Default::default(),
            version,
            domain: domain.to_string(),
            authorization: format!("{domain}.key"),
        };
        let a = challenge("a");
        let b = challenge("b");
        let open = OrderState::Pending(vec![a.clone(), b.clone()]);
        assert_eq!(
            next_action(&open, &[], Some(9)),
            OrderAction::Publish(vec![&a, &b])
        );
        assert_eq!(
            next_action(&open, &[response("a", 5)], Some(9)),
            OrderAction::Publish(vec![&b])
        );
        let both = [response("a", 5), response("b", 7)];
        assert_eq!(next_action(&open, &both, Some(6)), OrderAction::Wait);
        assert_eq!(
            next_action(&open, &both, None),
            OrderAction::Wait,
            "no gateway runs"
        );
        assert_eq!(
            next_action(&open, &both, Some(7)),
            OrderAction::Validate(&[a.clone(), b.clone()])
        );
        let by_dns = [PendingChallenge {
            dns_value: Some("value".into()),
            ..challenge("c")
        }];
        assert_eq!(
            next_action(&OrderState::Pending(by_dns.to_vec()), &[], None),
            OrderAction::Validate(&by_dns),
            "a DNS challenge needs no gateway"
        );
        assert_eq!(
            next_action(&OrderState::Pending(vec![]), &[], Some(9)),
            OrderAction::Wait,
            "the gateway is up to date but has not reported it yet"
        );
        assert_eq!(next_action(&OrderState::Ready, &[], None), OrderAction::Finalize);
        assert_eq!(next_action(&OrderState::Issued, &[], None), OrderAction::Fetch);
        let refusal = OrderFailure {
            text: "no".into(),
            names: Names::new(),
        };
        assert_eq!(
            next_action(&OrderState::Failed(refusal.clone()), &[], None),
            OrderAction::Fail(&refusal)
        );
    }
}
