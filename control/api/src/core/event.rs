//! Turns changes of services, nodes, networks, secrets and configs into entries for `docker events`. The
//! entries have attributes such as `replicas.old` and `state.new`. The attribute names come from moby
//! (daemon/cluster, daemon/events.go). Also matches events against filters. `events.rs` serves the stream.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use skep_model::{
    Network, Node, SecretOrConfig, SecretOrConfigKind, Service, ServiceMode, StringEnum, Timestamp,
};
use skep_orchestrator::secret_config::is_internal;
use skep_orchestrator::state::{ClusterState, RecordKey, Records};
use skep_orchestrator::volume_data::records::pins;

use super::filter::Filters;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    pub kind: &'static str,
    pub action: &'static str,
    pub id: String,
    pub attributes: BTreeMap<String, String>,
    pub at: Timestamp,
}

impl Event {
    /// The event's scope. As in Docker, containers and volumes are local to one node.
    fn scope(&self) -> &'static str {
        match self.kind {
            "container" | "volume" => "local",
            _ => "swarm",
        }
    }

    pub fn to_json(&self) -> Value {
        json!({
            "Type": self.kind,
            "Action": self.action,
            "Actor": {"ID": self.id, "Attributes": self.attributes},
            "scope": self.scope(),
            "time": self.at / 1_000_000_000,
            "timeNano": self.at,
        })
    }

    /// Applies `filters` as moby daemon/events/filter.go does: names and ids of every kind match by prefix.
    pub fn matches(&self, filters: &Filters) -> bool {
        let name = self.attributes.get("name").map_or("", String::as_str);
        let named = [
            "container",
            "plugin",
            "volume",
            "network",
            "service",
            "node",
            "secret",
            "config",
        ];
        filters.matches_exact("scope", self.scope())
            && filters.matches_exact("type", self.kind)
            && filters.matches_exact("event", self.action)
            && !filters.has("daemon")
            && !filters.has("image")
            && filters.matches_labels("label", &self.attributes)
            && named
                .iter()
                .all(|key| filters.matches_prefix(key, &self.id) || filters.matches_prefix(key, name))
    }
}

/// Returns the events for the transition from `old` to `new`. Removals get the timestamp `now`. Other events
/// get the timestamp stored in the changed object.
pub fn changes(old: &ClusterState, new: &ClusterState, now: Timestamp) -> Vec<Event> {
    let mut events = diff("network", &old.networks, &new.networks, now, &network);
    events.extend(diff("node", &old.nodes, &new.nodes, now, &node));
    events.extend(diff("service", &old.services, &new.services, now, &service));
    events.extend(moves_off_data(old, new));
    for kind in [SecretOrConfigKind::Secret, SecretOrConfigKind::Config] {
        let old = old.secrets_or_configs(kind);
        let new = new.secrets_or_configs(kind);
        events.extend(diff(kind.as_str(), old, new, now, &secret_or_config));
    }
    events
}

/// Returns an event for each task that has been assigned away from the data of its slot. Swarm has no such
/// event, and tools act on a service's `update`, so it has its own action.
fn moves_off_data(old: &ClusterState, new: &ClusterState) -> Vec<Event> {
    let changes = old.tasks.changes_to(&new.tasks);
    let events = changes.filter_map(|(_, before, task)| {
        let task = task.filter(|_| before.is_none_or(|before| before.node_id.is_empty()))?;
        let volumes = pins::left_behind(new, task);
        if volumes.is_empty() {
            return None;
        }
        let attributes = [
            ("name", task.service.name.clone()),
            ("slot", task.slot.to_string()),
            ("volumes", volumes.join(",")),
            ("node.old", new.name_of_node(&task.volume_node).to_string()),
            ("node.new", new.name_of_node(&task.node_id).to_string()),
        ];
        Some(Event {
            kind: "service",
            action: "leave-data",
            id: task.service_id.to_string(),
            attributes: attributes.map(|(key, value)| (key.to_string(), value)).into(),
            at: task.meta.updated_at,
        })
    });
    events.collect()
}

/// A function that returns an event's timestamp and attributes, given the previous and the current version of
/// an object. It returns `None` if the change needs no event.
type Describe<T> = dyn Fn(Option<&T>, &T) -> Option<(Timestamp, BTreeMap<String, String>)>;

fn diff<T: PartialEq, K: RecordKey>(
    kind: &'static str,
    old: &Records<T, K>,
    new: &Records<T, K>,
    now: Timestamp,
    describe: &Describe<T>,
) -> Vec<Event> {
    let mut events = Vec::new();
    let mut push = |action, id: &K, description: Option<(Timestamp, BTreeMap<String, String>)>| {
        events.extend(description.map(|(at, attributes)| Event {
            kind,
            action,
            id: id.as_ref().to_string(),
            attributes,
            at,
        }));
    };
    let mut changes: Vec<_> = old.changes_to(new).collect();
    // Removals come first, because a new object may have the name of a removed one.
    changes.sort_by_key(|(_, _, record)| record.is_some());
    for (id, before, record) in changes {
        match (before, record) {
            (Some(gone), None) => push(
                "remove",
                id,
                describe(None, gone).map(|(_, attributes)| (now, attributes)),
            ),
            (None, Some(record)) => push("create", id, describe(None, record)),
            (Some(before), Some(record)) if before != record => {
                push("update", id, describe(Some(before), record))
            }
            _ => {}
        }
    }
    events
}

fn network(old: Option<&Network>, network: &Network) -> Option<(Timestamp, BTreeMap<String, String>)> {
    let name = ("name".to_string(), network.spec.name.clone());
    old.is_none()
        .then(|| (network.meta.created_at, BTreeMap::from([name])))
}

fn secret_or_config(
    _: Option<&SecretOrConfig>,
    object: &SecretOrConfig,
) -> Option<(Timestamp, BTreeMap<String, String>)> {
    let mut attributes = BTreeMap::from([("name".to_string(), object.spec.name.clone())]);
    mark_internal(&mut attributes, is_internal(&object.spec));
    Some((object.meta.updated_at, attributes))
}

/// Marks an event as Skep's own bookkeeping, unless it reports a change of a tracked field. The dashboard
/// omits marked events.
fn mark_internal(attributes: &mut BTreeMap<String, String>, is_bookkeeping: bool) {
    if is_bookkeeping && !attributes.keys().any(|key| key.ends_with(".new")) {
        attributes.insert("internal".to_string(), "true".to_string());
    }
}

fn insert_change(attributes: &mut BTreeMap<String, String>, key: &str, old: &str, new: &str) {
    if old == new {
        return;
    }
    if !old.is_empty() {
        attributes.insert(format!("{key}.old"), old.to_string());
    }
    if !new.is_empty() {
        attributes.insert(format!("{key}.new"), new.to_string());
    }
}

fn node(old: Option<&Node>, node: &Node) -> Option<(Timestamp, BTreeMap<String, String>)> {
    let name = node.description.as_ref().map_or("", |d| d.hostname.as_str());
    let mut attributes = BTreeMap::from([("name".to_string(), name.to_string())]);
    if let Some(old) = old {
        insert_change(
            &mut attributes,
            "availability",
            old.spec.availability().as_str(),
            node.spec.availability().as_str(),
        );
        insert_change(
            &mut attributes,
            "role",
            old.spec.role().as_str(),
            node.spec.role().as_str(),
        );
        insert_change(
            &mut attributes,
            "state",
            old.state().as_str(),
            node.state().as_str(),
        );
        mark_internal(&mut attributes, old.spec == node.spec);
    }
    Some((node.meta.updated_at, attributes))
}

fn service(old: Option<&Service>, service: &Service) -> Option<(Timestamp, BTreeMap<String, String>)> {
    let mut attributes = BTreeMap::from([("name".to_string(), service.spec.name.clone())]);
    if let Some(old) = old {
        insert_change(&mut attributes, "replicas", &replicas(old), &replicas(service));
        insert_change(
            &mut attributes,
            "image",
            &old.spec.task.container.image,
            &service.spec.task.container.image,
        );
        insert_change(
            &mut attributes,
            "updatestate",
            old.update_state().as_str(),
            service.update_state().as_str(),
        );
        insert_change(&mut attributes, "run", last_run(old), last_run(service));
        mark_internal(&mut attributes, old.spec == service.spec);
    }
    Some((service.meta.updated_at, attributes))
}

/// The state of a scheduled service's latest run.
fn last_run(service: &Service) -> &str {
    let last = service.cron.as_ref().and_then(|cron| cron.runs.last());
    last.map_or("", |run| run.state().as_str())
}

fn replicas(service: &Service) -> String {
    match &service.spec.mode {
        Some(ServiceMode::Replicated(mode)) => mode.replicas.unwrap_or(1).to_string(),
        _ => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use skep_model::{ReplicatedMode, UpdateState, UpdateStatus};

    use super::*;

    fn web(replicas: u64, update: Option<UpdateState>) -> Arc<Service> {
        let mut service = Service {
            id: "s1".into(),
            ..Service::default()
        };
        service.spec.name = "web".to_string();
        service.spec.mode = Some(ServiceMode::Replicated(ReplicatedMode {
            replicas: Some(replicas),
        }));
        service.update_status = update.map(|state| UpdateStatus {
            state: state.into(),
            ..UpdateStatus::default()
        });
        Arc::new(service)
    }

    fn state(service: Option<Arc<Service>>) -> ClusterState {
        let services = service.into_iter().map(|service| (service.id.clone(), service));
        ClusterState {
            services: services.collect(),
            ..ClusterState::default()
        }
    }

    #[test]
    fn service_lifecycle_events() {
        let events_between = |old: &ClusterState, new: &ClusterState| {
            changes(old, new, 9)
                .into_iter()
                .map(|event| format!("{} {} {:?}", event.kind, event.action, event.attributes))
                .collect::<Vec<_>>()
        };
        let none = state(None);
        let one = state(Some(web(1, None)));
        let two = state(Some(web(2, Some(UpdateState::Updating))));
        assert_eq!(events_between(&none, &one), [r#"service create {"name": "web"}"#]);
        assert_eq!(
            events_between(&one, &two),
            [
                r#"service update {"name": "web", "replicas.new": "2", "replicas.old": "1", "updatestate.new": "updating"}"#
            ]
        );
        assert_eq!(events_between(&two, &none), [r#"service remove {"name": "web"}"#]);
        assert!(events_between(&two, &two).is_empty());
    }

    #[test]
    fn only_bookkeeping_is_marked_as_internal() {
        let is_marked = |description: Option<(Timestamp, BTreeMap<String, String>)>| {
            description.unwrap().1.contains_key("internal")
        };
        let old = Service::clone(&web(1, None));
        let mut new = old.clone();
        new.meta.version += 1;
        assert!(is_marked(service(Some(&old), &new)));
        new.spec.labels.insert("a".to_string(), "b".to_string());
        assert!(!is_marked(service(Some(&old), &new)));
        let paused = Service::clone(&web(1, Some(UpdateState::Paused)));
        assert!(!is_marked(service(Some(&old), &paused)));

        let old = Node::default();
        let mut new = old.clone();
        new.had_session = true;
        assert!(is_marked(node(Some(&old), &new)));
        new.spec.labels.insert("a".to_string(), "b".to_string());
        assert!(!is_marked(node(Some(&old), &new)));

        let mut secret = SecretOrConfig::default();
        assert!(!is_marked(secret_or_config(None, &secret)));
        secret.spec.name = "skep-ui".to_string();
        assert!(is_marked(secret_or_config(None, &secret)));
    }

    #[test]
    fn filters_select_events() {
        let event = &changes(&state(None), &state(Some(web(1, None))), 1)[0];
        let passes = |text| event.matches(&Filters::parse_any(text).unwrap());
        assert!(passes(""));
        assert!(passes(
            r#"{"type":["service"],"scope":["swarm"],"service":["web"]}"#
        ));
        assert!(!passes(r#"{"scope":["local"]}"#));
        assert!(!passes(r#"{"event":["start"]}"#));
        assert!(!passes(r#"{"container":["x"]}"#));
    }

    #[test]
    fn container_access_events_are_not_swarm_scoped() {
        let filters = Filters::parse_any(r#"{"scope":{"swarm":true}}"#).unwrap();
        let passes = |kind| {
            let event = Event {
                kind,
                action: "access",
                id: "x".to_string(),
                attributes: BTreeMap::new(),
                at: 0,
            };
            event.matches(&filters)
        };
        assert_eq!(
            ["service", "container", "volume"].map(passes),
            [true, false, false]
        );
    }
}
