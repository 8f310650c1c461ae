//! Lists the rules of network policy, and changes the isolation of a network.

use hyper::body::Incoming;
use skep_model::api::policy::{PolicyList, SetIsolation};
use skep_model::{Change, IsolateNetwork};
use skep_orchestrator::network::policy;

use crate::Api;
use crate::core::name_lookup;
use crate::response::{ApiResult, ok, read_skep_json};

/// `GET /skep/policy`.
pub async fn list(api: &Api) -> ApiResult {
    let (_, state) = api.fresh_state().await?;
    ok(&PolicyList {
        rules: policy::list(&state),
    })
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
        if let Some(current) =
            skep_model::policy::isolation(&network.spec.labels).filter(|_| request.keep_proxies)
        {
            let named = current.proxies.into_iter().filter(|name| !name.is_empty());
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
