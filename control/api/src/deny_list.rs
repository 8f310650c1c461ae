//! Serves `/skep/ingress/deny`, which lists, adds and removes the bans of clients of published ports.

use hyper::StatusCode;
use hyper::body::Incoming;
use ipnet::IpNet;
use skep_manager::Manager;
use skep_model::api::ingress::{AddBans, BanInfo, DenyListUpdated, RemoveBans};
use skep_model::{Address, Ban, Change, SECOND, UpdateDenyList};
use skep_orchestrator::network::deny_list;
use skep_orchestrator::state::ClusterState;

use crate::Api;
use crate::core::dto::format_time;
use crate::core::query::Query;
use crate::daemon::ApiError;
use crate::response::{
    ApiResult, api_error, bad_request, json_array, ok, positive_duration, read_skep_json, require_manager,
};

/// `GET /skep/ingress/deny`: returns the bans, sorted by network. With `?client=ADDRESS`, returns only the
/// bans that cover this address or network.
pub async fn list(api: &Api, query: &Query) -> ApiResult {
    let (_, state) = api.fresh_state().await?;
    let mut bans: Vec<&Ban> = match query.get("client") {
        "" => deny_list::bans(&state).collect(),
        client => deny_list::covering(&state, deny_list::parse(client).map_err(bad_request)?).collect(),
    };
    bans.sort_unstable_by_key(|ban| ban.network);
    json_array(bans.into_iter().map(|ban| BanInfo {
        network: ban.network.to_string(),
        expires_at: ban.expires_at.map(|at| format_time(at - at % SECOND)),
    }))
}

/// `POST /skep/ingress/deny`: adds all bans of the request, or none.
pub async fn add(api: &Api, body: Incoming) -> ApiResult {
    let request: AddBans = read_skep_json(body).await?;
    let networks = parse_all(&request.networks)?;
    let duration = request.duration.as_deref().map(positive_duration);
    let update = UpdateDenyList {
        add: networks.iter().copied().map(Address::from).collect(),
        duration: duration.transpose()?,
        ..UpdateDenyList::default()
    };
    let manager = require_manager(api.daemon.membership())?;
    propose(&manager, update, &networks).await
}

/// `POST /skep/ingress/deny/remove`: removes all bans of the request, or none.
pub async fn remove(api: &Api, body: Incoming) -> ApiResult {
    let request: RemoveBans = read_skep_json(body).await?;
    let networks = parse_all(&request.networks)?;
    let (manager, state) = api.fresh_state().await?;
    if !request.force {
        for network in &networks {
            check_listed(&state, *network)?;
        }
    }
    let update = UpdateDenyList {
        remove: networks.into_iter().map(Address::from).collect(),
        clear: request.all,
        ..UpdateDenyList::default()
    };
    propose(&manager, update, &[]).await
}

async fn propose(manager: &Manager, update: UpdateDenyList, added: &[IpNet]) -> ApiResult {
    manager.propose(Change::UpdateDenyList(update)).await?;
    let state = manager.state().borrow().clone();
    ok(&DenyListUpdated {
        total: deny_list::count(&state),
        warnings: deny_list::exemption_warnings(&state, added),
    })
}

fn parse_all(texts: &[String]) -> Result<Vec<IpNet>, ApiError> {
    let networks = texts.iter().map(|text| deny_list::parse(text));
    networks.collect::<Result<_, _>>().map_err(bad_request)
}

fn check_listed(state: &ClusterState, network: IpNet) -> Result<(), ApiError> {
    let message = match deny_list::covering(state, network).next() {
        Some(ban) if ban.network.net() == network => return Ok(()),
        Some(ban) => format!("{network} is not in the deny list, but {} covers it", ban.network),
        None => format!("{network} is not in the deny list"),
    };
    Err(api_error(StatusCode::NOT_FOUND, message))
}
