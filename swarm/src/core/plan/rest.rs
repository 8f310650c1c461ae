//! Speeds up planning. A service is skipped if it needed no work last time, and neither the service nor the nodes have changed.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::round::Plan;
use crate::core::placement;
use crate::core::state::ClusterState;
use crate::model::*;

/// The last state in which the planners had nothing to do. Changes are detected by comparing the records' pointers. This struct keeps
/// the old records alive, so that no new record can reuse a pointer.
#[derive(Clone, Debug, Default)]
pub struct Rest {
    state: Option<Arc<ClusterState>>,
    /// The time at which each service must be planned again, even if the state does not change.
    wakes: BTreeMap<String, Timestamp>,
}

/// The services that need planning because something has changed since the state in [`Rest`].
pub enum News<'a> {
    /// The change affects all services.
    Everywhere,
    Of(BTreeSet<&'a str>),
}

impl Rest {
    /// Remembers `state` as idle. Call this only if `plan` was made from that state and contains no changes.
    pub fn begin(&mut self, state: Arc<ClusterState>, plan: &Plan) {
        *self = Rest {
            state: Some(state),
            wakes: plan.wakes.clone(),
        };
    }

    /// The wake-up times of the services that are not in `news`.
    pub(super) fn waking<'a>(&'a self, news: &News<'a>) -> impl Iterator<Item = (&'a str, Timestamp)> {
        let all = self.wakes.iter().map(|(id, at)| (id.as_str(), *at));
        all.filter(|(id, _)| !news.has(id))
    }

    pub(super) fn news<'a>(&'a self, state: &'a ClusterState, now: Timestamp) -> News<'a> {
        let Some(before) = &self.state else {
            return News::Everywhere;
        };
        if !is_same_ground(before, state) {
            return News::Everywhere;
        }
        let due = self.wakes.iter().filter(|(_, at)| **at <= now);
        let mut services: BTreeSet<&str> = due.map(|(id, _)| id.as_str()).collect();
        changed(&before.services, &state.services, |service| {
            services.insert(service.id.as_str());
        });
        changed(&before.tasks, &state.tasks, |task| {
            services.insert(task.service_id.as_str());
        });
        // Services with `skep.rebalance` are never skipped, because they depend on the resources that other services leave free.
        let spreads = state.services.values();
        let spreads = spreads.filter(|service| placement::is_rebalanced(service));
        services.extend(spreads.map(|service| service.id.as_str()));
        News::Of(services)
    }
}

impl News<'_> {
    pub fn has(&self, service_id: &str) -> bool {
        match self {
            News::Everywhere => true,
            News::Of(services) => services.contains(service_id),
        }
    }

    /// Whether all services must be planned, for example because a node has changed.
    pub fn is_everywhere(&self) -> bool {
        matches!(self, News::Everywhere)
    }
}

fn is_same_ground(before: &ClusterState, now: &ClusterState) -> bool {
    let cluster = match (&before.cluster, &now.cluster) {
        (Some(before), Some(now)) => Arc::ptr_eq(before, now),
        (before, now) => before.is_none() && now.is_none(),
    };
    cluster && is_same(&before.nodes, &now.nodes) && is_same(&before.networks, &now.networks)
}

fn is_same<T>(before: &BTreeMap<String, Arc<T>>, now: &BTreeMap<String, Arc<T>>) -> bool {
    before.len() == now.len()
        && before
            .values()
            .zip(now.values())
            .all(|(before, now)| Arc::ptr_eq(before, now))
}

/// Calls `tell` for each record that is new, gone or changed. A changed record is passed in both versions.
fn changed<'a, T>(
    before: &'a BTreeMap<String, Arc<T>>,
    now: &'a BTreeMap<String, Arc<T>>,
    mut tell: impl FnMut(&'a T),
) {
    let (mut before, mut now) = (before.iter().peekable(), now.iter().peekable());
    loop {
        let order = match (before.peek(), now.peek()) {
            (None, None) => return,
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            // In the usual case the record is unchanged, and the keys need not be compared.
            (Some((_, old)), Some((_, new))) if Arc::ptr_eq(old, new) => {
                before.next();
                now.next();
                continue;
            }
            (Some((old, _)), Some((new, _))) => old.cmp(new),
        };
        if order != Ordering::Greater {
            before.next().into_iter().for_each(|(_, record)| tell(record));
        }
        if order != Ordering::Less {
            now.next().into_iter().for_each(|(_, record)| tell(record));
        }
    }
}
