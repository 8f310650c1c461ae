//! Serves `skep volume choose` on a manager.

use anyhow::ensure;
use serde::{Deserialize, Serialize};
use skep_model::id::object_id;
use skep_model::{BackupRef, Change, ClusterId, Timestamp, VolumeId};
use skep_orchestrator::state::ClusterState;
use skep_orchestrator::volume::data_choice::{self, Choice};
use skep_orchestrator::volume_data::records::candidates;
use skep_orchestrator::volume_data::records::group::VolumeGroup;
use skep_orchestrator::volume_data::records::start_decision::{Decision, decide};

/// A volume, and the data that the user can choose for it.
#[derive(Serialize, Deserialize)]
pub struct VolumeDescription {
    pub id: VolumeId,
    pub generation: u64,
    pub name: String,
    pub swarm: ClusterId,
    /// The host name of the node that has or had the data.
    pub node: String,
    /// The names of all volumes that the user's choice applies to.
    pub group: Vec<String>,
    /// Why the volume's tasks wait.
    pub problem: Option<String>,
    pub candidates: Vec<String>,
    /// The newest backup that the managers have recorded. `None` if the repository may have a newer one.
    pub backup: Option<BackupRef>,
}

/// Stores the user's choice of data for a volume.
#[derive(Serialize, Deserialize)]
pub struct ChooseVolume {
    pub id: VolumeId,
    /// See [`VolumeDescription::generation`].
    pub generation: u64,
    pub choice: Choice,
}

/// Describes a volume and the data that the user can choose for it.
///
/// # Errors
/// Fails if the volume is not found. The message is meant for users.
pub fn describe(state: &ClusterState, reference: &str, now: Timestamp) -> anyhow::Result<VolumeDescription> {
    let swarm = state.cluster.as_ref().map(|cluster| cluster.id.clone());
    let swarm = swarm.unwrap_or_default();
    if let Some(pin) = data_choice::find_directory(state, reference)? {
        let candidates = data_choice::directory_candidates(state, pin).into_iter();
        return Ok(VolumeDescription {
            id: pin.id.as_str().into(),
            generation: 0,
            name: pin.directory.clone(),
            swarm,
            node: pin.hostname.clone(),
            group: vec![pin.directory.clone()],
            problem: None,
            candidates: candidates.map(|candidate| candidate.describe(None)).collect(),
            backup: None,
        });
    }
    let record = data_choice::find(state, reference)?;
    let group = VolumeGroup::for_volume(state, record);
    let problem = match decide(&group) {
        Decision::Wait(cause, reason) => Some(candidates::problem(state, cause, reason)),
        Decision::Start | Decision::Recover(_) => None,
    };
    let candidates = candidates::list_with_unrecorded(state, record).into_iter();
    Ok(VolumeDescription {
        id: record.id.clone(),
        generation: record.generation,
        name: record.name.clone(),
        swarm,
        node: record.hostname.clone(),
        group: group.volumes.iter().map(|record| record.name.clone()).collect(),
        problem,
        candidates: candidates
            .map(|candidate| candidate.describe(Some(now)))
            .collect(),
        backup: record.backup.clone().filter(|_| !record.has_unrecorded_backups),
    })
}

/// Returns the change that applies the user's choice.
///
/// # Errors
/// Fails if the volume is not found or has changed, or if the choice is invalid. The message is meant for
/// users.
pub fn choose(state: &ClusterState, request: &ChooseVolume) -> anyhow::Result<Change> {
    if let Some(pin) = data_choice::find_directory(state, &request.id)? {
        return Ok(data_choice::directory_change(state, pin, &request.choice)?);
    }
    let record = data_choice::find(state, &request.id)?;
    ensure!(
        record.generation == request.generation,
        "volume {} has changed: run the command again",
        record.name
    );
    data_choice::change(state, record, request.choice.clone(), object_id(rand::random())).map_err(Into::into)
}
