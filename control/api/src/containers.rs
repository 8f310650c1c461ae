//! Handles `docker run`, `create`, `ps`, `inspect`, `restart` and `rm` of containers on this node. A container on an overlay network
//! gets its address from the swarm ("Could not attach to network ..."). `docker restart` only stops a task's container, because the
//! swarm starts a new one.
//!
//! The Engine serves these requests. If the container belongs to a task on another node, that node's Engine does (`visits.rs`). Responses show the swarm's networks instead of the local Docker networks that represent them.

pub mod default_route;
mod is_task;
mod show;

pub use is_task::TASK_LABEL;

use hyper::StatusCode;
use serde_json::{Value, json};
use skep_common::chain;
use skep_orchestrator::labels::Scope;

use crate::answer::{Answer, bad_request, fail, json as json_answer, look_up, read_bytes};
use crate::core::container::{self, NewAttachment, Wish};
use crate::core::find;
use crate::core::older::{self, SEVERAL_ENDPOINTS};
use crate::core::query::{Query, encode};
use crate::daemon::{ApiError, Membership};
use crate::io::engine::json_of;
use crate::networks::overlays::{surely, twins};
use crate::pass::{Call, pass, pass_with, stream};
use crate::visits::{self, Caller, Place};
use crate::{Api, labels};
use show::shown;

pub async fn answer(api: &Api, method: &str, segments: &[&str], mut call: Call, query: &Query) -> Answer {
    let [_, reference, action @ ..] = segments else {
        return pass(api, call).await;
    };
    // A manager that forwards a client's request has already located the container.
    let is_found = matches!(call.request.extensions().get(), Some(Caller::Manager(_)));
    let place = match is_found {
        true => Place::Here(None),
        false => visits::place(api, reference).await?,
    };
    match place {
        Place::Here(None) => here(api, method, segments, call, query).await,
        Place::Here(Some(name)) => {
            let segments = [&["containers", name.as_str()], action].concat();
            call.path = format!("/{}", segments.join("/"));
            here(api, method, &segments, call, query).await
        }
        Place::There(remote) => visits::send(api, call, &remote, action).await,
    }
}

async fn here(api: &Api, method: &str, segments: &[&str], call: Call, query: &Query) -> Answer {
    match (method, segments) {
        ("POST", ["containers", "create"]) => create(api, call, query).await,
        ("GET", ["containers", "json"]) => is_task::list_chosen(api, call, query).await,
        ("GET", ["containers", _, "json"]) => shown(api, call).await,
        ("DELETE", ["containers", id]) => remove(api, id, call).await,
        ("POST", ["containers", id, verb @ ("stop" | "restart")]) => {
            if !query.get("signal").is_empty()
                && let Some(reason) = older::lost_signal(api.engine.range().await?.newest)
            {
                return Err(bad_request(reason));
            }
            match *verb {
                "restart" => restart(api, id, call).await,
                _ => pass(api, call).await,
            }
        }
        _ => pass(api, call).await,
    }
}

/// Only stops a task's container: the task then ends, and the swarm starts another. A real restart could reuse an address that has been reassigned in the meantime.
async fn restart(api: &Api, reference: &str, mut call: Call) -> Answer {
    let (status, container) = api.engine.container(reference).await?;
    if status == StatusCode::OK && container["Config"]["Labels"][TASK_LABEL].is_string() {
        call.path = format!("/containers/{}/stop", encode(reference));
    }
    pass(api, call).await
}

async fn create(api: &Api, mut call: Call, query: &Query) -> Answer {
    let bytes = read_bytes(call.request.body_mut()).await?;
    let mut body = serde_json::from_slice::<Value>(&bytes).ok();
    body.iter_mut().for_each(container::spell_create);
    let Some(mut body) = body.filter(container::is_create_body) else {
        // Let the Engine report what is wrong with the body.
        return Ok(stream(pass_with(api, call, bytes.to_vec()).await?));
    };
    labels::check_json(api, Scope::PlainContainer, &body)?;
    if container::redirect_socket(&mut body, &api.daemon.sockets()) {
        tracing::info!(
            container = query.get("name"),
            "the container gets a different socket than it requested; set the label skep.docker-socket=engine to mount the Engine's"
        );
    }
    let names = container::names(query.get("name"), &body);
    let mut attachments = Vec::new();
    for wish in container::wishes(&body) {
        let Some(network) = overlay_of(api, &wish.network).await? else {
            continue;
        };
        match attach(
            api,
            Wish {
                network,
                ..wish.clone()
            },
            &names,
        )
        .await
        {
            Ok(Some(attachment)) => attachments.push(NewAttachment { wish, ..attachment }),
            Ok(None) => {}
            Err(error) => {
                give_back(api, &attachments).await;
                return Err(error);
            }
        }
    }
    let created = create_attached(api, call, body, &attachments).await;
    if !created
        .as_ref()
        .is_ok_and(|response| response.status() == StatusCode::CREATED)
    {
        give_back(api, &attachments).await;
    }
    created
}

async fn create_attached(api: &Api, call: Call, mut body: Value, attachments: &[NewAttachment]) -> Answer {
    let mode = body
        .pointer("/HostConfig/NetworkMode")
        .and_then(Value::as_str)
        .unwrap_or("")
        .to_string();
    let of_mode = attachments
        .iter()
        .filter(|attachment| attachment.wish.network == mode);
    let engine = api.engine.range().await?.newest;
    if let Some(reason) = older::lost_option(&body, engine) {
        return Err(bad_request(reason));
    }
    let is_old = engine < SEVERAL_ENDPOINTS;
    // On an overlay, the MAC address is derived from the IP address.
    if is_old && of_mode.clone().next().is_none() {
        older::move_mac_address(&mut body);
    }
    if !attachments.is_empty() {
        container::write_attachments(&mut body, attachments);
        // Newer Engines look up `NetworkMode` at every connect, and a local network gets a new id when the node recreates it. Older Engines need the id, because they allow two networks with the same name.
        if !is_old && let Some(attachment) = of_mode.clone().next() {
            body["HostConfig"]["NetworkMode"] = Value::String(attachment.name.clone());
        }
        let other_mode = Some(mode.as_str())
            .filter(|mode| !matches!(*mode, "" | "default") && of_mode.clone().next().is_none());
        let endpoints = &mut body["NetworkingConfig"]["EndpointsConfig"];
        if default_route::is_local(api, other_mode, endpoints).await? {
            for attachment in attachments {
                default_route::omit_gateway(&mut endpoints[&attachment.name]);
            }
        }
    }
    let mut later = Vec::new();
    if is_old {
        let mut kept: Vec<&str> = vec![&mode];
        kept.extend(of_mode.map(|attachment| attachment.name.as_str()));
        later = container::split_endpoints(&mut body, &kept);
    }
    let response = pass_with(api, call, body.to_string().into_bytes()).await?;
    if (attachments.is_empty() && later.is_empty()) || response.status() != StatusCode::CREATED {
        return Ok(stream(response));
    }
    let answer: Value = json_of(response.into_body(), "/containers/create").await?;
    let id = answer["Id"].as_str().unwrap_or("");
    if let Err(error) = settle(api, id, attachments, later).await {
        if let Err(error) = api
            .engine
            .ask(hyper::Method::DELETE, &format!("/containers/{id}?v=1"), None)
            .await
        {
            tracing::warn!(error = %chain(&error), container = id, "removing a container that could not be attached");
        }
        return Err(error);
    }
    json_answer(StatusCode::CREATED, &answer)
}

/// Connects a new container to the networks that an old Engine did not accept at creation, and reports to the swarm which container owns the attachments.
async fn settle(
    api: &Api,
    id: &str,
    attachments: &[NewAttachment],
    later: Vec<(String, Value)>,
) -> Result<(), ApiError> {
    for (name, endpoint) in later {
        let network = attachments
            .iter()
            .find(|attachment| attachment.name == name)
            .map_or(name.as_str(), |p| &p.engine_id);
        let path = format!("/networks/{}/connect", encode(network));
        let body = json!({"Container": id, "EndpointConfig": endpoint});
        let (status, bytes) = api.engine.ask(hyper::Method::POST, &path, Some(&body)).await?;
        if !status.is_success() {
            let answer: Value = serde_json::from_slice(&bytes).unwrap_or(Value::Null);
            return Err(fail(
                status,
                answer["message"]
                    .as_str()
                    .unwrap_or("connecting the container failed"),
            ));
        }
    }
    for attachment in attachments {
        api.daemon.attached(&attachment.id, id).await?;
    }
    Ok(())
}

/// Resolves a network reference in a container's body to an overlay, in the form that `attach` takes. On a worker, a network unknown to both the Engine and this node may still belong to the swarm, so the reference is returned unchanged.
pub async fn overlay_of(api: &Api, reference: &str) -> Result<Option<String>, ApiError> {
    if container::is_predefined(reference) {
        return Ok(None);
    }
    if let Some(overlay) = surely(&twins(api.daemon.as_ref()), reference) {
        return Ok(Some(overlay.network_id.clone()));
    }
    let membership = api.daemon.membership();
    if !matches!(membership, Membership::Manager(..) | Membership::Worker(_)) {
        return Ok(None);
    }
    let (status, _) = api.engine.network(reference).await?;
    if status == StatusCode::OK {
        return Ok(None);
    }
    match membership {
        Membership::Manager(_, manager) => {
            let found = look_up(&manager, |state| find::network(state, reference)).await;
            Ok(found.ok().map(|(_, network)| network.id.clone()))
        }
        _ => Ok(Some(reference.to_string())),
    }
}

/// Requests an attachment to an overlay from the swarm. Returns `None` if the swarm has no such network; the Engine then reports the error.
pub async fn attach(api: &Api, wish: Wish, names: &[String]) -> Result<Option<NewAttachment>, ApiError> {
    let shown = {
        let known = twins(api.daemon.as_ref());
        let overlay = known.exact(&wish.network);
        let name = overlay.map_or(wish.network.clone(), |overlay| overlay.name.clone());
        if overlay.is_some_and(|overlay| !overlay.attachable) {
            return Err(fail(
                StatusCode::FORBIDDEN,
                format!(
                    "Could not attach to network {name}: rpc error: code = PermissionDenied desc = network {name} not manually attachable"
                ),
            ));
        }
        name
    };
    let mut all = names.to_vec();
    all.extend(
        wish.aliases
            .iter()
            .filter(|alias| !names.contains(alias))
            .cloned(),
    );
    match api
        .daemon
        .attach(&wish.network, all, wish.links.clone(), &wish.addresses)
        .await
    {
        Ok(grant) => Ok(Some(NewAttachment {
            wish,
            id: grant.attachment_id,
            addresses: grant.addresses,
            engine_id: grant.engine_network_id,
            name: grant.network.name,
        })),
        Err(error) if error.status == StatusCode::NOT_FOUND.as_u16() => Ok(None),
        Err(error) => Err(ApiError {
            status: error.status,
            message: format!("Could not attach to network {shown}: {}", error.message),
        }),
    }
}

/// Releases the attachments of a container that was not created. If that fails, the agent does it later.
pub async fn give_back(api: &Api, attachments: &[NewAttachment]) {
    for attachment in attachments {
        give_back_one(api, &attachment.id).await;
    }
}

async fn give_back_one(api: &Api, attachment: &str) {
    if let Err(error) = api.daemon.detach(attachment).await {
        tracing::warn!(error = %chain(&error), attachment, "cannot release a network attachment");
    }
}

/// Whether a container is attached to an overlay already.
pub fn is_attached(api: &Api, container_id: &str, network_id: &str) -> bool {
    let items = api.daemon.items();
    let mut attachments = items.attachments.values();
    attachments.any(|attachment| {
        attachment.container_id == container_id && attachment.network.network_id == network_id
    })
}

/// Releases a container's attachments to one network, or to all.
pub async fn detach(api: &Api, container_id: &str, network_id: Option<&str>) {
    for attachment in api.daemon.items().attachments.values() {
        let network = &attachment.network.network_id;
        if attachment.container_id != container_id || network_id.is_some_and(|id| id != network) {
            continue;
        }
        give_back_one(api, &attachment.id).await;
    }
}

/// Full id of a container, `None` if the Engine has none by that name.
pub async fn full_id(api: &Api, reference: &str) -> Result<Option<String>, ApiError> {
    let (status, container) = api.engine.container(reference).await?;
    Ok((status == StatusCode::OK)
        .then(|| container["Id"].as_str().map(str::to_string))
        .flatten())
}

async fn remove(api: &Api, reference: &str, call: Call) -> Answer {
    if api.daemon.items().attachments.is_empty() {
        return pass(api, call).await;
    }
    let id = full_id(api, reference).await?;
    let response = pass(api, call).await?;
    if response.status().is_success()
        && let Some(id) = id
    {
        detach(api, &id, None).await;
    }
    Ok(response)
}
