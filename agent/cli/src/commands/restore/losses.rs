//! Shows the nodes and volumes of a swarm's backup, and asks which nodes are lost.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anyhow::{Context, bail, ensure};
use prost::Message;
use skep_client::prompt::prompt;
use skep_model::recovery_requests::Losses;
use skep_model::shell::quote;
use skep_model::{BackupRef, NodeId, VolumeRecord};
use skep_orchestrator::backup_file::Backup;
use skep_orchestrator::restored_state::{backup_to_restore, has_no_node, has_standby};
use skep_orchestrator::state::{ClusterState, node_name};
use skep_orchestrator::swarm_summary::members;
use skep_orchestrator::volume_data::local_volumes;
use skep_orchestrator::volume_data::records::candidates::{node_reference, reference};
use skep_orchestrator::volume_data::records::group::VolumeGroup;
use skep_volume::api::requests::RepositoryConfig;
use skep_volume::backups::swarm_state::volume_backups;

use crate::commands::tables::table;
use crate::commands::volume::backups::{for_volume, since};

const EMPTY: &str = "tasks start without this data";

/// Finds each volume's newest backup. The swarm keeps its own S3 key if that still works, because the one that a
/// user restores with may allow more.
pub async fn find_backups(state: &ClusterState, config: RepositoryConfig) -> anyhow::Result<Losses> {
    let stored = state.backup_repository.as_ref();
    let stored = &stored.context("the swarm's backup names no repository")?.config;
    let given = config.with_key(stored.master_key.clone());
    let all = volume_backups(&given).await?;
    let is_same_place = (&given.location, &given.endpoint) == (&stored.location, &stored.endpoint);
    let is_valid = is_same_place && (given == *stored || volume_backups(stored).await.is_ok());
    let swarm = state.cluster.as_ref().map_or("", |cluster| &cluster.id);
    let newest = |record: &VolumeRecord| {
        let backup = for_volume(&all, &record.id, swarm).pop()?;
        let identity = backup
            .identities
            .iter()
            .find(|one| one.id == record.id.as_str())?;
        let reference = BackupRef {
            id: backup.id.clone(),
            at: backup.at,
            generation: identity.generation,
        };
        Some((record.id.clone(), reference))
    };
    Ok(Losses {
        nodes: BTreeSet::new(),
        backups: BTreeMap::from_iter(state.volumes.values().filter_map(|record| newest(record))),
        repository: (!is_valid).then(|| given.encode_to_vec()),
    })
}

/// Lists the nodes, and the backup that each of their volumes would get.
pub fn describe(backup: &Backup, losses: &Losses) -> String {
    let state = &backup.state;
    let mut rows = table(&["NODE", "ADDRESS", "VOLUME", "NEWEST BACKUP"]);
    let outcome = |record: &Arc<VolumeRecord>| {
        let group = VolumeGroup::for_volume(state, record);
        let age = backup_to_restore(record, losses).map(|found| format!("{} old", since(found.at)));
        let text = match age.filter(|_| group.uses_backups(record)) {
            age if group.is_unpinned() || !group.uses_backups(record) => {
                format!("{}; {EMPTY}", age.as_deref().unwrap_or("none"))
            }
            Some(age) => age,
            None => "none; tasks wait".to_string(),
        };
        (record.name.clone(), text)
    };
    for node in members(state) {
        let records = state.volumes.values().filter(|record| record.node_id == node.id);
        let mut volumes = Vec::from_iter(records.map(outcome));
        let pins = state.directory_pins.values().filter(|pin| pin.node_id == node.id);
        let unsaved = pins.filter(|pin| local_volumes::record(state, &node.id, &pin.directory).is_none());
        volumes.extend(unsaved.map(|pin| (pin.directory.clone(), format!("none; {EMPTY}"))));
        volumes.sort();
        volumes.resize(volumes.len().max(1), Default::default());
        for (volume, age) in volumes {
            rows.add_row([node_name(node).to_string(), node.address.clone(), volume, age]);
        }
    }
    let waiting = state.volumes.values().filter(|record| has_no_node(state, record));
    for (volume, age) in BTreeSet::from_iter(waiting.map(outcome)) {
        rows.add_row(["(lost earlier)".to_string(), String::new(), volume, age]);
    }
    let is_locked = state
        .cluster
        .as_ref()
        .is_some_and(|cluster| !cluster.unlock_key.is_empty());
    let locked = match is_locked {
        true => " A locked manager does not respond, although its tasks run: unlock it instead.",
        false => "",
    };
    format!(
        "\n{rows}\n\nThis host replaces {}; name that node too if its disk is lost. A lost node's volumes get these backups, unless a surviving node has \
         a standby copy. Make sure that the old managers and the lost nodes stay off.{locked}",
        state.name_of_node(&backup.node_id)
    )
}

/// Says how to continue with each volume of a lost node whose standby has survived.
pub fn standby_steps(backup: &Backup, losses: &Losses) -> BTreeSet<String> {
    let state = &backup.state;
    let volumes = state.volumes.values();
    let copied =
        volumes.filter(|record| losses.nodes.contains(&record.node_id) && has_standby(state, record, losses));
    let step = |record: &VolumeRecord| match record.node_id == backup.node_id {
        true => format!("skep volume choose {} copy", quote(reference(state, record))),
        false => {
            let node = node_reference(state, &record.node_id);
            format!("skep volume failover --from {node} && docker node rm {node}")
        }
    };
    copied.map(|record| step(record)).collect()
}

/// Returns the nodes in `answer`, and prompts for it if it is absent.
pub fn ask(state: &ClusterState, answer: Option<String>) -> anyhow::Result<BTreeSet<NodeId>> {
    let question = "Which nodes are lost for good, with their disks? Enter their names, or all, or none:";
    let answer = answer.map_or_else(|| prompt(question), Ok)?;
    let names = Vec::from_iter(answer.split([',', ' ']).filter(|name| !name.is_empty()));
    let find = |name: &&str| {
        let found = members(state).filter(|node| node.id == *name || node_name(node) == *name);
        let ids = Vec::from_iter(found.map(|node| node.id.to_string()));
        ensure!(
            !ids.is_empty(),
            "the swarm has no node {name}. Nothing was changed"
        );
        ensure!(
            ids.len() == 1,
            "several nodes are named {name}: give one of the ids {}",
            ids.join(", ")
        );
        Ok(NodeId::from(ids[0].as_str()))
    };
    match names.as_slice() {
        [] => bail!("nothing was changed. The option --lost names the lost nodes"),
        ["none"] => Ok(BTreeSet::new()),
        ["all"] => Ok(state.nodes.keys().cloned().collect()),
        _ => names.iter().map(find).collect(),
    }
}
