//! The state that all threads of a worker share: the limits, and the configuration that the agent sent last.
//! The configuration is replaced atomically, and is read without a lock.

use std::collections::HashMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use http::HeaderValue;
use jiff::Timestamp;
use parking_lot::RwLock;
use skep_routing::feed::{DenyUpdate, Feed, Labels};
use skep_routing::table::Table;
use tokio::time::Instant;

use super::access_log::AccessLog;
use super::certificates::Certificates;
use super::limits::Limits;
use super::password_queue::PasswordQueue;
use super::reachability::Reachability;
use super::subrequest::SubrequestClient;
use super::task_selection::Tasks;
use crate::core::deny_list::DenyList;

pub struct Gateway {
    pub state: Arc<ArcSwap<State>>,
    /// The deny list is not part of `state`, because it is too large to copy for each feed.
    pub deny_list: RwLock<DenyList>,
    pub limits: Arc<Limits>,
    pub log: AccessLog,
    pub subrequests: SubrequestClient,
    pub passwords: PasswordQueue,
    pub reachability: Reachability,
    pub started_at: Instant,
    /// The host name of the machine or container, for `X-Forwarded-Server`.
    pub name: HeaderValue,
}

impl Gateway {
    /// Updates the deny list, and aborts the open requests of banned clients. `is_first` marks the first
    /// update on a connection to the agent, which replaces the list.
    pub fn update_bans(&self, update: &DenyUpdate, is_first: bool) {
        let mut list = self.deny_list.write();
        if is_first {
            *list = DenyList::default();
        }
        list.update(update);
        drop(list);
        if !update.added.is_empty() {
            let list = self.deny_list.read();
            self.limits
                .budget
                .evict_forwarded(|client| list.is_banned(client));
        }
    }
}

/// The gateway's configuration, built from one feed (an update from the agent).
#[derive(Debug, Default)]
pub struct State {
    pub table: Table,
    pub tasks: Tasks,
    pub certificates: Certificates,
    pub logs_access: bool,
    /// The responses to ACME http-01 challenges, by token.
    pub challenges: HashMap<String, String>,
}

impl AsRef<Table> for State {
    fn as_ref(&self) -> &Table {
        &self.table
    }
}

impl State {
    /// Returns the state, and an error message for each unusable part of the feed. Unchanged parts are reused
    /// from `previous`, with their counters.
    pub fn new(feed: &Feed, previous: &State) -> (State, Vec<String>) {
        let now = Timestamp::now().as_second();
        let (certificates, mut problems) = Certificates::new(feed, now, &previous.certificates);
        let logs_access = logs_access(&feed.settings, &mut problems);
        let challenges = feed.challenges.iter();
        let challenges =
            challenges.map(|challenge| (challenge.token.clone(), challenge.authorization.clone()));
        let state = State {
            table: Table::new(feed, Some(&previous.table)),
            tasks: Tasks::new(feed, &previous.tasks),
            certificates,
            logs_access,
            challenges: challenges.collect(),
        };
        (state, problems)
    }
}

fn logs_access(settings: &Labels, problems: &mut Vec<String>) -> bool {
    let mut settings = settings.iter();
    let found = settings.find(|(name, _)| name.eq_ignore_ascii_case("skep.gateway.access-log"));
    let value = found.map_or("", |(_, value)| value.trim());
    if !matches!(value, "" | "off" | "json") {
        problems.push(format!("skep.gateway.access-log: `{value}` must be json or off"));
    }
    value == "json"
}
