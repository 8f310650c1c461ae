//! The filter `is-task` of `docker ps`: lists either the containers of tasks or all other containers. The
//! Engine does not know which containers belong to tasks, so Skep applies this filter itself.

use http_body_util::BodyExt;
use hyper::StatusCode;
use serde_json::Value;

use super::response_rewriter::list;
use crate::Api;
use crate::core::filter::Filters;
use crate::core::query::Query;
use crate::core::task_copy::is_task;
use crate::daemon::ApiError;
use crate::proxy::ApiRequest;
use crate::response::{ApiResult, Body, api_error, json};

/// Lists containers, and applies the `is-task` filter if the request has one.
pub async fn list_filtered(api: &Api, mut call: ApiRequest, query: &Query) -> ApiResult {
    let filters = Filters::parse_any(query.get("filters"));
    let Some((mut filters, are_tasks)) = filters.ok().and_then(|filters| {
        let are_tasks = parse_is_task(filters.get("is-task"))?;
        Some((filters, are_tasks))
    }) else {
        // Let the Engine report an invalid filter.
        return list(api, call, query).await;
    };
    filters.take("is-task");
    let mut query = query.clone();
    let mut limit = None;
    if let Some(count) = query.get("limit").parse().ok().filter(|count| *count > 0) {
        // Docker also lists stopped containers when the request has a `limit`.
        limit = Some(count);
        query.remove("limit");
        query.set("all", "1".to_string());
    }
    query.set("filters", filters.encode());
    call.query = query.encode();
    let response = list(api, call, &query).await?;
    if response.status() != StatusCode::OK {
        return Ok(response);
    }
    let mut containers = read_containers(response.into_body()).await?;
    containers.retain(|container| is_task(&container["Labels"]) == are_tasks);
    containers.truncate(limit.unwrap_or(usize::MAX));
    json(StatusCode::OK, &containers)
}

/// Parses the value of the `is-task` filter. Returns `None` if the filter is absent or invalid.
fn parse_is_task(values: &[String]) -> Option<bool> {
    match values {
        [value] if matches!(value.as_str(), "true" | "1") => Some(true),
        [value] if matches!(value.as_str(), "false" | "0") => Some(false),
        _ => None,
    }
}

async fn read_containers(body: Body) -> Result<Vec<Value>, ApiError> {
    let read_error = |error: String| {
        let text = format!("reading the Docker Engine's list of containers: {error}");
        api_error(StatusCode::BAD_GATEWAY, text)
    };
    let bytes = body
        .collect()
        .await
        .map_err(|error| read_error(error.to_string()))?;
    serde_json::from_slice(&bytes.to_bytes()).map_err(|error| read_error(error.to_string()))
}
