//! Answers `skep volume copies` and `skep volume failover` on a manager, and finds the copy for `skep volume restore --at`.

use anyhow::{Context, anyhow, bail, ensure};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use skep_swarm::core::state::{ClusterState, is_wanted, node_name};
use skep_swarm::core::volume_copies::cover::{self, trouble};
use skep_swarm::core::volume_copies::{failover, labels};
use skep_swarm::core::volumes;
use skep_swarm::model::id::object_id;
use skep_swarm::model::*;

/// Each comment names the answer.
#[derive(Serialize, Deserialize)]
pub enum Request {
    /// [`Copies`].
    List,
    /// In nanoseconds; 0 for no copies.
    SetInterval(Nanos),
    /// Sets the swarm's label `skep.volume.copy-nodes`.
    SetNodes(String),
    /// A [`Proposed`] for each group of volumes.
    ProposeFailover {
        volume: Option<String>,
        from: Option<String>,
    },
    /// The ids of the moves.
    StartFailover(Vec<Proposed>),
    /// [`Nearest`], if the copy has an instant up to `at` and no backup can be nearer.
    Nearest {
        node_id: String,
        volume: String,
        at: Timestamp,
    },
}

#[derive(Serialize, Deserialize)]
pub struct Copies {
    /// The swarm's time between two copies, in seconds; 0 if copies are off.
    pub every_s: i64,
    /// The names of the nodes that may store copies of services without the label `skep.volume.copy-nodes`.
    pub nodes: Vec<String>,
    pub copies: Vec<CopyRow>,
}

#[derive(Default, Serialize, Deserialize)]
pub struct CopyRow {
    pub volumes: Vec<String>,
    pub from: String,
    /// `None`: there is no copy.
    pub to: Option<String>,
    pub every_s: i64,
    pub real_interval_s: i64,
    /// The holder's last report. The times are in nanoseconds since 1970.
    pub held: CopyStatus,
    pub is_relayed: bool,
    /// The wait before an automatic fail-over, in seconds, once its lease works.
    pub failover_s: Option<i64>,
    /// Why there is no copy, or why it does not advance.
    pub trouble: Option<String>,
}

#[derive(Serialize, Deserialize)]
pub struct Proposed {
    pub from_id: String,
    pub from: String,
    pub volumes: Vec<String>,
    pub services: Vec<String>,
    /// The holder's name and the copy's instant, or why no copy can take over.
    pub copy: Result<(String, Timestamp), String>,
}

#[derive(Serialize, Deserialize)]
pub struct Nearest {
    /// The holder takes its last instant up to this one. It may have instants that the managers have not heard of.
    pub instant: CopyInstant,
    /// The last of these instants that the managers know.
    pub known_at: Timestamp,
    pub holder: String,
    pub volumes: Vec<String>,
}

/// Returns the answer, and the change that must be committed before the answer counts.
///
/// # Errors
/// The text is for users.
pub fn answer(state: &ClusterState, request: Request) -> anyhow::Result<(Value, Option<Change>)> {
    Ok(match request {
        Request::List => (json!(list(state)), None),
        Request::SetInterval(every) => (
            Value::Null,
            Some(Change::SetCopyInterval(SetCopyInterval { every })),
        ),
        Request::SetNodes(text) => (Value::Null, Some(set_nodes(state, text)?)),
        Request::ProposeFailover { volume, from } => (json!(propose(state, volume, from.as_deref())?), None),
        Request::StartFailover(confirmed) => {
            let moves = confirmed
                .iter()
                .map(|one| start(state, one))
                .collect::<anyhow::Result<Vec<_>>>()?;
            let ids: Vec<&String> = moves.iter().map(|of| &of.id).collect();
            (json!(ids), Some(Change::StartMoves(StartMoves { moves })))
        }
        Request::Nearest { node_id, volume, at } => (json!(nearest(state, &node_id, volume, at)), None),
    })
}

fn set_nodes(state: &ClusterState, text: String) -> anyhow::Result<Change> {
    labels::parse_nodes(&text).map_err(|reason| anyhow!("invalid --nodes {text}: {reason}"))?;
    let cluster = state.cluster.as_ref().context("the swarm is not initialized")?;
    let mut spec = cluster.spec.clone();
    spec.labels.insert(labels::NODES.to_string(), text);
    Ok(Change::UpdateCluster(UpdateCluster {
        version: cluster.meta.version,
        spec: Some(spec),
        ..UpdateCluster::default()
    }))
}

fn list(state: &ClusterState) -> Copies {
    let units = cover::all(state);
    let row = |copy: &VolumeCopy| {
        let unit = units.iter().find(|unit| copy.covers(unit.node_id, &unit.volumes));
        let reason = match unit.map(|unit| &unit.settings) {
            _ if copy.is_forbidden => Some(format!(
                "{} no longer allows this node, so the copy is removed within a day",
                labels::NODES
            )),
            Some(Ok(_)) if copy.expires_at != 0 => {
                Some("another copy replaces it, so it is kept for a day".to_string())
            }
            Some(Ok(_)) => None,
            Some(Err(left_out)) => Some(left_out.reason.clone()),
            None => Some("no task uses it, so it is kept for a day".to_string()),
        };
        let lease = unit
            .and_then(|unit| unit.lease(state))
            .filter(|lease| lease.is_armed);
        let is_down =
            (!state.may_run(&copy.from)).then(|| format!("{} is down", state.name_of_node(&copy.from)));
        CopyRow {
            volumes: copy.volumes.clone(),
            from: state.name_of_node(&copy.from).to_string(),
            to: Some(state.name_of_node(&copy.to).to_string()),
            every_s: copy.every / SECOND,
            real_interval_s: copy.real_interval / SECOND,
            held: copy.holder.clone(),
            is_relayed: copy.source.is_relayed,
            failover_s: lease.map(|lease| lease.terms.after / SECOND),
            trouble: is_down.or(reason).or_else(|| trouble(state, copy)),
        }
    };
    let mut copies: Vec<CopyRow> = state.volume_copies.values().map(|copy| row(copy)).collect();
    copies.extend(
        units
            .iter()
            .filter(|unit| unit.copies(state).is_empty())
            .map(|unit| CopyRow {
                volumes: unit.volumes.clone(),
                from: state.name_of_node(unit.node_id).to_string(),
                trouble: Some(unit.why_no_copy()),
                ..CopyRow::default()
            }),
    );
    copies.sort_by(|one, other| (&one.volumes, &one.from).cmp(&(&other.volumes, &other.from)));
    let allowed = state
        .nodes
        .values()
        .filter(|node| labels::allows(labels::default_nodes(state), node));
    let mut nodes: Vec<String> = allowed.map(|node| node_name(node).to_string()).collect();
    nodes.sort();
    Copies {
        every_s: state.copy_interval / SECOND,
        nodes,
        copies,
    }
}

fn propose(
    state: &ClusterState,
    volume: Option<String>,
    from: Option<&str>,
) -> anyhow::Result<Vec<Proposed>> {
    let is_asked = |node: &&Node| from.is_none_or(|from| node.id == from || node_name(node) == from);
    let nodes: Vec<&Node> = state
        .nodes
        .values()
        .map(|node| &**node)
        .filter(is_asked)
        .collect();
    ensure!(!nodes.is_empty(), "node {} not found", from.unwrap_or_default());
    let mut groups: Vec<(&Node, Vec<String>)> = Vec::new();
    for node in nodes {
        let copies = state.volume_copies.values().filter(|copy| copy.from == node.id);
        let used = cover::on(state, &node.id).into_iter().map(|unit| unit.volumes);
        for volumes in used.chain(copies.map(|copy| copy.volumes.clone())) {
            let is_new = !groups
                .iter()
                .any(|(of, known)| of.id == node.id && known.iter().any(|one| volumes.contains(one)));
            if is_new && volume.as_ref().is_none_or(|volume| volumes.contains(volume)) {
                groups.push((node, volumes));
            }
        }
    }
    let is_gone = |(node, volumes): &(&Node, Vec<String>)| !failover::has_source(state, &node.id, volumes);
    if groups.iter().any(is_gone) {
        groups.retain(is_gone);
    }
    match (groups.as_slice(), &volume) {
        ([], Some(volume)) => bail!("no task uses {volume}, and it has no copy"),
        ([], None) => bail!("no task has data on that node"),
        ([_, _, ..], Some(volume)) => {
            bail!("{volume} is on several nodes, each with data of its own: choose one with --from")
        }
        _ => {}
    }
    // A task that has ended stays so, for example with the restart policy `none`.
    let will_start = |name: &str| {
        state
            .tasks
            .values()
            .any(|task| task.service.name == name && is_wanted(task))
    };
    let proposed = |(node, volumes): (&Node, Vec<String>)| {
        let of = failover::propose(state, &node.id, &volumes);
        Proposed {
            from_id: node.id.clone(),
            from: node_name(node).to_string(),
            volumes: of.as_ref().map_or(volumes, |of| of.volumes.clone()),
            services: of
                .iter()
                .flat_map(|of| &of.services)
                .filter(|name| will_start(name))
                .cloned()
                .collect(),
            copy: of.map(|of| {
                (
                    state.name_of_node(&of.to).to_string(),
                    of.copy.unwrap_or_default().at,
                )
            }),
        }
    };
    Ok(groups.into_iter().map(proposed).collect())
}

/// Checks the proposal again, because the user may have taken a while to confirm it.
fn start(state: &ClusterState, confirmed: &Proposed) -> anyhow::Result<VolumeMove> {
    let of =
        failover::propose(state, &confirmed.from_id, &confirmed.volumes).map_err(|reason| anyhow!(reason))?;
    let (_, at) = confirmed.copy.as_ref().ok().context("there is no copy")?;
    let is_same = of.volumes == confirmed.volumes && of.copy.as_ref().is_some_and(|copy| copy.at >= *at);
    ensure!(is_same, "the copies have changed: run the command again");
    Ok(VolumeMove {
        id: object_id(rand::random()),
        ..of
    })
}

fn nearest(state: &ClusterState, node_id: &str, volume: String, at: Timestamp) -> Option<Nearest> {
    let saved_at = volumes::record(state, node_id, &volume).map_or(0, VolumeRecord::saved_at);
    let mut copies = failover::whole_copies(state, node_id, &[volume]).into_iter();
    copies.find_map(|copy| {
        let found = *copy.instants.iter().rfind(|instant| **instant <= at)?;
        let is_nearest = at <= copy.holder.at || saved_at <= copy.holder.at;
        (is_nearest && state.may_run(&copy.to)).then(|| Nearest {
            instant: CopyInstant {
                copy_id: copy.id.clone(),
                // The managers cap `holder.at` at their own clock, which may lag behind the source's.
                at: at.min(copy.holder.at).max(found),
            },
            known_at: found,
            holder: state.name_of_node(&copy.to).to_string(),
            volumes: copy.volumes.clone(),
        })
    })
}
