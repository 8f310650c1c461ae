//! The node's side of the rule: compares what is on the disk with a [`VolumeItem`]. `agent/src/volumes/` reads the disk, and carries
//! out the steps.

use skep_model::*;

/// What a node has under a volume's name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OnDisk {
    /// The data is not on this node, or the name stands for a file.
    pub is_external: bool,
    /// The volume's folder exists.
    pub exists: bool,
    /// That folder is not empty.
    pub has_data: bool,
    pub marker: Option<VolumeMarker>,
}

/// What the node must do before a task may use the volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    Use,
    /// Write the expected marker beside the data.
    Mark,
    /// Nothing yet: Docker creates the volume with the container.
    Create,
    /// Retain the data under another name, and mark an empty folder.
    Reset,
    /// Retain the data under another name, restore [`VolumeItem::backup`], and mark it.
    Restore,
    /// The reason, for users.
    Wait(String),
}

pub fn step(item: &VolumeItem, disk: &OnDisk) -> Step {
    let state = state(item, disk);
    let name = &item.expected.name;
    let is_newer = own(item, disk).is_some_and(|marker| marker.generation > item.expected.generation);
    match item.source() {
        _ if state == VolumeState::External => Step::Use,
        _ if !item.blocked.is_empty() => Step::Wait(item.blocked.clone()),
        _ if state == VolumeState::InPlace => Step::Use,
        _ if is_resumed(item, disk) => Step::Mark,
        _ if is_newer => Step::Wait(format!("volume {name} is newer than the managers' record of it")),
        VolumeSource::Adopt if !disk.exists => Step::Create,
        VolumeSource::Adopt if state != VolumeState::Mismatch => Step::Mark,
        VolumeSource::Existing if disk.exists => Step::Mark,
        VolumeSource::Empty => Step::Reset,
        VolumeSource::Backup => Step::Restore,
        VolumeSource::Adopt | VolumeSource::Existing | VolumeSource::Wait => Step::Wait(format!(
            "volume {name} does not have the expected data on this node"
        )),
    }
}

/// The state that the node reports.
pub fn state(item: &VolumeItem, disk: &OnDisk) -> VolumeState {
    match own(item, disk) {
        _ if disk.is_external => VolumeState::External,
        Some(marker) if marker.satisfies(&item.expected) => VolumeState::InPlace,
        _ if is_resumed(item, disk) => VolumeState::Unknown,
        _ if item.source() == VolumeSource::Existing && disk.exists => VolumeState::Unknown,
        _ if !disk.has_data => VolumeState::Missing,
        Some(_) => VolumeState::Mismatch,
        None => VolumeState::Unmarked,
    }
}

/// The marker, if it is one of this volume and the folder exists.
fn own<'a>(item: &VolumeItem, disk: &'a OnDisk) -> Option<&'a VolumeMarker> {
    let marker = disk.marker.as_ref();
    marker.filter(|marker| disk.exists && marker.id == item.expected.id)
}

/// Whether the node has the data that the managers took for lost.
fn is_resumed(item: &VolumeItem, disk: &OnDisk) -> bool {
    let lost = VolumeMarker {
        generation: item.resumes,
        ..item.expected.clone()
    };
    item.resumes != 0 && own(item, disk).is_some_and(|marker| marker.satisfies(&lost))
}
