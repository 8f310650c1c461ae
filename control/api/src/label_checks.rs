//! Refuses requests that add an unknown, misplaced or invalid `skep.*` label.
//! `control/orchestrator/src/labels/table.rs` lists the labels.

use std::collections::BTreeMap;

use serde_json::Value;
use skep_model::{Code, Labels, NetworkSpec, ServiceSpec};
use skep_orchestrator::labels::{Entry, Scope, check_options, entries, service_entries};

use crate::Api;
use crate::daemon::ApiError;
use crate::response::rpc_error;

/// Checks the labels of an object. For an update, `old` has its stored labels.
pub fn check(api: &Api, scope: Scope, new: &Labels, old: Option<&Labels>) -> Result<(), ApiError> {
    check_changes(
        api,
        entries(scope, new),
        old.into_iter().flat_map(|old| entries(scope, old)),
    )
}

pub fn check_network(api: &Api, new: &NetworkSpec) -> Result<(), ApiError> {
    let ipam_options = new.ipam.iter().map(|ipam| &ipam.options);
    let checked = ipam_options.chain([&new.options]).try_for_each(check_options);
    checked.map_err(|error| rpc_error(Code::InvalidArgument, &error.to_string()))?;
    check(api, Scope::Network, &new.labels, None)
}

pub fn check_service(api: &Api, new: &ServiceSpec, old: Option<&ServiceSpec>) -> Result<(), ApiError> {
    check_changes(
        api,
        service_entries(new),
        old.into_iter().flat_map(service_entries),
    )
}

/// Checks `Labels` in a request for the Engine. The Engine itself refuses malformed JSON.
pub fn check_json(api: &Api, scope: Scope, body: &Value) -> Result<(), ApiError> {
    let labels = body["Labels"].as_object().into_iter().flatten();
    let new = labels.map(|(key, value)| Entry {
        scope,
        key,
        value: value.as_str().unwrap_or_default(),
    });
    check_changes(api, new, std::iter::empty())
}

/// Checks the new and changed labels. A label that is already stored is accepted, so that it never blocks
/// scaling or an urgent update.
fn check_changes<'a>(
    api: &Api,
    mut new: impl Iterator<Item = Entry<'a>>,
    old: impl Iterator<Item = Entry<'a>>,
) -> Result<(), ApiError> {
    let stored: BTreeMap<_, _> = old.map(|entry| ((entry.scope, entry.key), entry.value)).collect();
    let check = |entry: Entry<'a>| {
        match stored.get(&(entry.scope, entry.key)) {
            Some(value) if *value == entry.value => return Ok(()),
            Some(_) => {}
            None => entry
                .check_key()
                .and_then(|()| api.daemon.check_route_label(entry.key))?,
        }
        entry.check_value()
    };
    new.try_for_each(check)
        .map_err(|error| rpc_error(Code::InvalidArgument, &error.to_string()))
}
