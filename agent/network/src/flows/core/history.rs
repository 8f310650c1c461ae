//! The history behind `skep flows --since`: the latest flow of each kind of traffic, for a week. Flows are of
//! one kind if they have the same client, server, port, protocol and verdict. The tasks of a service count as
//! one client or server.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use skep_model::{FLOW_RETENTION, Flow, FlowHistory, OUTSIDE_CLIENTS, Timestamp};

/// The max number of kinds on a node.
const MAX_KINDS: usize = 4096;
/// The max size of a flow's `other_names` as JSON, in bytes. Containers choose the names.
const MAX_OTHER_NAMES_SIZE: usize = 1024;

/// Flows that displace only each other when the history is full. A scan or a flood is then limited to its
/// own group, and a service's refused attempts do not displace its connections.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Group {
    /// The client, or for outside clients the service that they call.
    owner: String,
    is_outside: bool,
    is_refused: bool,
    has_known_client: bool,
}

impl Group {
    fn of(flow: &Flow) -> Self {
        let is_outside = flow.from.address == OUTSIDE_CLIENTS;
        let owner = if is_outside { &flow.to } else { &flow.from };
        Self {
            // Unnamed addresses share a group, so that they cannot create any number of groups.
            owner: owner.container().unwrap_or_default(),
            is_outside,
            is_refused: flow.refused || !flow.dropped.is_empty(),
            has_known_client: flow.opens,
        }
    }
}

fn kind(flow: &Flow) -> String {
    let [from, to] = [&flow.from, &flow.to].map(|end| {
        let name = if end.name.is_empty() {
            &end.address
        } else {
            &end.name
        };
        format!("{} {}", end.container().as_ref().unwrap_or(name), end.port)
    });
    let verdict = format!(
        "{} {} {} {}",
        flow.dropped, flow.refused, flow.unresolved, flow.rule
    );
    // Rules apply to a ping to a task, but not to a ping to a virtual IP.
    let pings_task = flow.protocol == "icmp" && !flow.to.task.is_empty();
    format!(
        "{from} {to} {} {pings_task} {} {verdict}",
        flow.protocol, flow.network
    )
}

/// Joins two lists of names, each with its newest name last. Omits the oldest names that do not fit.
fn merge_names(earlier: &[String], later: &[String]) -> Vec<String> {
    let mut names = Vec::new();
    let mut size = 0;
    for name in earlier.iter().chain(later).rev() {
        if !names.contains(name) {
            size += name.len() + r#""","#.len();
            if size > MAX_OTHER_NAMES_SIZE {
                break;
            }
            names.push(name.clone());
        }
    }
    names.reverse();
    names
}

/// The newest flow with a named destination, by the destination's address.
fn newest_named(kinds: &BTreeMap<String, Flow>) -> BTreeMap<&str, &Flow> {
    let mut newest: BTreeMap<&str, &Flow> = BTreeMap::new();
    for flow in kinds.values().filter(|flow| !flow.to.name.is_empty()) {
        let known = newest.entry(flow.to.address.as_str()).or_insert(flow);
        if known.at < flow.at {
            *known = flow;
        }
    }
    newest
}

#[derive(Debug, Default)]
pub struct History {
    groups: BTreeMap<Group, BTreeMap<String, Flow>>,
    /// When a limit last caused a loss.
    overflowed_at: Option<Timestamp>,
}

/// The content of the history's file.
#[derive(Serialize, Deserialize)]
struct Stored<F> {
    flows: Vec<F>,
    overflowed_at: Option<Timestamp>,
}

impl History {
    pub fn decode(bytes: &[u8]) -> Result<Self, serde_json::Error> {
        let stored: Stored<Flow> = serde_json::from_slice(bytes)?;
        let mut history = Self {
            overflowed_at: stored.overflowed_at,
            ..Self::default()
        };
        for flow in stored.flows {
            let kinds = history.groups.entry(Group::of(&flow)).or_default();
            kinds.insert(kind(&flow), flow);
        }
        Ok(history)
    }

    pub fn encode(&self) -> Result<Vec<u8>, serde_json::Error> {
        serde_json::to_vec(&Stored {
            flows: self.flows().collect(),
            overflowed_at: self.overflowed_at,
        })
    }

    fn flows(&self) -> impl Iterator<Item = &Flow> {
        self.groups.values().flat_map(BTreeMap::values)
    }

    /// Adds flows, and returns whether one of them has a new kind or a new name.
    pub fn add(&mut self, mut flows: Vec<Flow>, now: Timestamp) -> bool {
        self.restore_names(&mut flows);
        let mut has_new = false;
        for mut flow in flows {
            flow.packets = 0;
            flow.bytes = 0;
            let kinds = self.groups.entry(Group::of(&flow)).or_default();
            let kind = kind(&flow);
            let known = kinds.get(&kind).map_or(&[][..], |known| &known.to.other_names);
            flow.to.other_names = merge_names(known, &flow.to.other_names);
            has_new |= flow.to.other_names.iter().any(|name| !known.contains(name));
            has_new |= kinds.insert(kind, flow).is_none();
        }
        self.trim(now);
        has_new
    }

    /// Gives unnamed destinations the newest name that their address has in the flow's group. A restarted
    /// agent does not know the names that containers have resolved before.
    fn restore_names(&self, flows: &mut [Flow]) {
        let mut named: BTreeMap<&Group, BTreeMap<&str, &Flow>> = BTreeMap::new();
        for flow in flows {
            let to = &flow.to;
            if !to.name.is_empty() || to.address.is_empty() || to.container().is_some() {
                continue;
            }
            let Some((group, kinds)) = self.groups.get_key_value(&Group::of(flow)) else {
                continue;
            };
            let by_address = named.entry(group).or_insert_with(|| newest_named(kinds));
            if let Some(earlier) = by_address.get(to.address.as_str()).copied() {
                flow.to.name.clone_from(&earlier.to.name);
                flow.to.other_names.clone_from(&earlier.to.other_names);
            }
        }
    }

    /// Removes the oldest flows of the largest groups, until [`MAX_KINDS`] are left.
    fn trim(&mut self, now: Timestamp) {
        let count: usize = self.groups.values().map(BTreeMap::len).sum();
        if count <= MAX_KINDS {
            return;
        }
        self.note_overflow(now);
        let mut ranked = Vec::new();
        for (group, kinds) in self.groups.values().enumerate() {
            let mut by_age: Vec<_> = kinds
                .iter()
                .map(|(kind, flow)| (Reverse(flow.at), kind))
                .collect();
            by_age.sort_unstable();
            for (rank, (age, kind)) in by_age.into_iter().enumerate() {
                ranked.push((rank, age, group, kind.clone()));
            }
        }
        ranked.sort_unstable();
        let mut groups: Vec<_> = self.groups.values_mut().collect();
        for (_, _, group, kind) in &ranked[MAX_KINDS..] {
            groups[*group].remove(kind);
        }
        self.groups.retain(|_, kinds| !kinds.is_empty());
    }

    pub fn note_overflow(&mut self, now: Timestamp) {
        self.overflowed_at = Some(now);
    }

    /// Removes the flows that are older than [`FLOW_RETENTION`], and returns whether there were any.
    pub fn expire(&mut self, now: Timestamp) -> bool {
        let before = self.flows().count();
        self.groups.retain(|_, kinds| {
            kinds.retain(|_, flow| {
                // A time in the future means that the clock was set back.
                flow.at = flow.at.min(now);
                flow.at >= now - FLOW_RETENTION
            });
            !kinds.is_empty()
        });
        self.flows().count() < before
    }

    pub fn since(&self, start: Timestamp) -> FlowHistory {
        let overflow = self.overflowed_at.filter(|at| *at >= start);
        let warning =
            "the history was full, so it may lack traffic of the clients with the most destinations";
        FlowHistory {
            flows: self.flows().filter(|flow| flow.at >= start).cloned().collect(),
            warnings: overflow.iter().map(|_| warning.to_string()).collect(),
            ..FlowHistory::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use skep_model::FlowEnd;

    use super::*;

    fn flow(client: &str, port: u16, at: Timestamp) -> Flow {
        Flow {
            at,
            from: FlowEnd {
                service: client.to_string(),
                ..FlowEnd::default()
            },
            to: FlowEnd {
                address: "203.0.113.7".to_string(),
                port,
                ..FlowEnd::default()
            },
            opens: true,
            ..Flow::default()
        }
    }

    #[test]
    fn the_tasks_of_a_service_share_a_kind_for_a_week() {
        let mut history = History::default();
        assert!(history.add(vec![flow("web", 443, 1), flow("web", 80, 1)], 1));
        let mut later = flow("web", 443, 5);
        later.from.task = "web.2".to_string();
        assert!(!history.add(vec![later.clone()], 5));
        assert_eq!(history.since(2).flows, vec![later.clone()]);
        assert!(!history.expire(1 + FLOW_RETENTION));
        assert!(history.expire(2 + FLOW_RETENTION));
        assert_eq!(history.since(0).flows, [later]);
    }

    #[test]
    fn a_scan_displaces_only_its_own_oldest_flows() {
        let mut history = History::default();
        let old = [flow("job", 5432, 1), flow("web", 443, 1)];
        history.add(old.to_vec(), 1);
        assert!(history.since(0).warnings.is_empty());
        let scan = (0..4200).map(|port| Flow {
            dropped: "egress_rule".to_string(),
            ..flow("web", port, 2 + i64::from(port))
        });
        history.add(scan.collect(), 20_000);
        let FlowHistory { flows, warnings, .. } = history.since(0);
        assert_eq!((flows.len(), warnings.len()), (MAX_KINDS, 1));
        assert!(old.iter().all(|flow| flows.contains(flow)));
        assert!(flows.iter().any(|flow| flow.to.port == 4199));
        assert!(history.since(20_001).warnings.is_empty());
    }

    #[test]
    fn a_kind_keeps_the_newest_names_of_its_addresses() {
        let named = |other: &str| {
            let mut named = flow("web", 443, 1);
            named.to.name = "api.test".to_string();
            named.to.other_names = vec![other.to_string()];
            named
        };
        let names = |history: &History| history.since(0).flows[0].to.other_names.clone();
        let mut history = History::default();
        let is_new = ["a.test", "b.test", "a.test"].map(|name| history.add(vec![named(name)], 1));
        assert_eq!(is_new, [true, true, false]);
        assert_eq!(names(&history), ["b.test", "a.test"]);
        history.add((1000..2000).map(|n| named(&format!("name{n}.test"))).collect(), 1);
        let kept = names(&history);
        assert_eq!((kept.len(), kept[0].as_str()), (64, "name1936.test"));
    }

    #[test]
    fn a_failed_query_does_not_replace_a_successful_one() {
        let query = |unresolved| Flow {
            unresolved,
            ..flow("web", 0, 1)
        };
        let mut history = History::default();
        history.add(vec![query(false), query(true)], 1);
        assert_eq!(history.since(0).flows.len(), 2);
    }

    #[test]
    fn an_address_gets_the_newest_name_that_its_client_resolved() {
        let named = |name: &str, at| {
            let mut named = flow("web", 443, at);
            named.to.name = name.to_string();
            named
        };
        let mut history = History::default();
        history.add(
            vec![named("a.test", 1), named("b.test", 3), named("c.test", 2)],
            3,
        );
        history.add(vec![flow("job", 80, 4), flow("web", 80, 4)], 4);
        let names = history.since(4).flows.into_iter().map(|flow| flow.to.name);
        assert_eq!(Vec::from_iter(names), ["", "b.test"]);
    }

    #[test]
    fn a_name_outlasts_a_restart() {
        let mut named = flow("web", 443, 1);
        named.to.name = "api.example.com".to_string();
        let mut history = History::default();
        history.add(vec![named.clone()], 1);
        let mut history = History::decode(&history.encode().unwrap()).unwrap();
        assert!(!history.add(vec![flow("web", 443, 2)], 2));
        assert_eq!(history.since(0).flows, [Flow { at: 2, ..named }]);
    }
}
