//! Lists the rules of network policy, changes the isolation of a network, and sets the swarm's default egress
//! rules.

use hyper::body::Incoming;
use skep_model::api::policy::{PolicyList, SetDefaultEgress, SetIsolation};
use skep_model::{Change, DEFAULT_AUDIT_LABEL, EGRESS_LABEL, IsolateNetwork, allow_list, policy_rules};
use skep_orchestrator::network::{default_egress, policy};

use crate::Api;
use crate::core::name_lookup;
use crate::response::{ApiResult, bad_request, ok, read_skep_json};
use crate::swarm::set_labels;

/// `GET /skep/policy`.
pub async fn list(api: &Api) -> ApiResult {
    let (_, state) = api.fresh_state().await?;
    let mut rules = policy::list(&state);
    rules.extend(default_egress::entries(&state));
    rules.sort();
    ok(&PolicyList { rules })
}

/// `GET /skep/policy/egress`.
pub async fn egress(api: &Api) -> ApiResult {
    let (_, state) = api.fresh_state().await?;
    ok(&default_egress::list(&state))
}

/// `POST /skep/policy/egress`: replaces the default rules and their mode in one change. Responds like `GET`.
pub async fn set_egress(api: &Api, body: Incoming) -> ApiResult {
    let SetDefaultEgress { allow, audit } = read_skep_json(body).await?;
    policy_rules::parse_egress(&allow).map_err(bad_request)?;
    let has_rules = allow.trim() != allow_list::ALL;
    if audit && !has_rules {
        return Err(bad_request(
            "'all' alone refuses nothing, so there is nothing to audit",
        ));
    }
    let labels = vec![
        (EGRESS_LABEL, has_rules.then_some(allow)),
        (DEFAULT_AUDIT_LABEL, audit.then(|| "true".to_string())),
    ];
    set_labels(api, labels).await?;
    egress(api).await
}

/// `POST /skep/networks/NAME/isolation`. Responds with the resulting isolation.
pub async fn isolate(api: &Api, reference: &str, body: Incoming) -> ApiResult {
    let mut request: SetIsolation = read_skep_json(body).await?;
    let (manager, state) = api.fresh_state().await?;
    let network = name_lookup::network(&state, reference)?;
    if let Some(isolation) = &mut request.isolation {
        // Check that each proxy names an existing service. With `keep_proxies`, keep the network's current
        // proxies too. A misspelled or missing proxy would make all sites behind it unreachable.
        for proxy in &mut isolation.proxies {
            *proxy = name_lookup::service(&state, proxy)?.spec.name.clone();
        }
        if request.keep_proxies {
            let current = skep_model::policy::proxies(&network.spec.labels);
            let named = current.into_iter().filter(|name| !name.is_empty());
            isolation.proxies.extend(named);
        }
        isolation.proxies.sort();
        isolation.proxies.dedup();
    }
    let change = IsolateNetwork {
        id: network.id.clone(),
        isolation: request.isolation.clone(),
    };
    manager.propose(Change::IsolateNetwork(change)).await?;
    ok(&request)
}
