//! Decides on a node what to do with a volume, by comparing the state on disk with a [`VolumeAssignment`].
//! `agent/volume/src/identity/` reads the disk, and executes the steps.

use skep_model::*;

/// What a node finds on disk under a volume's name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DiskState {
    /// Whether the data is stored outside this node, or the name refers to a file.
    pub is_external: bool,
    /// Whether the volume's directory exists.
    pub exists: bool,
    /// Whether that directory has any content.
    pub has_data: bool,
    pub marker: Option<VolumeMarker>,
    /// Whether the marker was written for another directory, such as the root of a disk that was mounted here.
    pub is_other_dir: bool,
    /// Whether the volume has left this directory for another one. That includes a plain directory where a mount
    /// point or a link was.
    pub is_former_dir: bool,
    /// Whether the directory exists, was empty when a task last started, and has not been seen with content
    /// since. False if it was a mount point or a link then, and is another directory now.
    pub was_empty: bool,
    /// Whether the node has seen the volume since Docker last started. Only the node's scan knows this, so a
    /// task on a missing volume waits until the managers have the scan's result.
    pub was_seen: bool,
}

/// What the node must do before a task may use the volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    Use,
    /// Write the [`marker`] (volume id and generation) beside the data.
    Mark,
    /// Do nothing yet, because Docker creates the volume together with the container.
    Create,
    /// Keep the existing data under another name, and write the marker for an empty directory.
    Reset,
    /// Keep the existing data under another name, restore [`VolumeAssignment::backup`], and write the marker.
    Restore,
    /// The task must wait. The string is the user-facing reason.
    Wait(String),
}

pub fn step(assignment: &VolumeAssignment, disk: &DiskState) -> Step {
    let state = state(assignment, disk);
    let name = &assignment.expected.name;
    let is_newer = matching_marker(assignment, disk)
        .is_some_and(|marker| marker.generation > assignment.expected.generation);
    match assignment.source() {
        _ if state == VolumeState::External => Step::Use,
        _ if !assignment.blocked_reason.is_empty() => Step::Wait(assignment.blocked_reason.clone()),
        _ if state == VolumeState::InPlace => Step::Use,
        _ if state == VolumeState::Absent => Step::Wait(format!("volume {name} is missing on this node")),
        _ if is_resumed(assignment, disk) => Step::Mark,
        _ if is_newer => Step::Wait(format!("volume {name} is newer than the managers' record of it")),
        VolumeSource::Adopt if !disk.exists => Step::Create,
        VolumeSource::Adopt if state != VolumeState::Mismatch => Step::Mark,
        VolumeSource::Existing if disk.exists => Step::Mark,
        // An empty directory need not be replaced, so other containers may keep it mounted.
        VolumeSource::Empty if disk.exists && !disk.has_data => Step::Mark,
        VolumeSource::Empty => Step::Reset,
        VolumeSource::Backup => Step::Restore,
        VolumeSource::Adopt | VolumeSource::Existing | VolumeSource::Wait => Step::Wait(format!(
            "volume {name} does not have the expected data on this node"
        )),
    }
}

/// Returns the volume's state, which the node reports to the managers.
pub fn state(assignment: &VolumeAssignment, disk: &DiskState) -> VolumeState {
    match matching_marker(assignment, disk) {
        _ if disk.is_external => VolumeState::External,
        _ if is_absent(assignment, disk) => VolumeState::Absent,
        Some(marker) if marker.satisfies(&assignment.expected) => VolumeState::InPlace,
        _ if is_resumed(assignment, disk) => VolumeState::Unknown,
        _ if assignment.source() == VolumeSource::Existing && disk.exists => VolumeState::Unknown,
        _ if !disk.has_data => VolumeState::Missing,
        Some(_) => VolumeState::Mismatch,
        None => VolumeState::Unmarked,
    }
}

/// Returns the marker to write for [`Step::Mark`].
pub fn marker(assignment: &VolumeAssignment, disk: &DiskState) -> VolumeMarker {
    VolumeMarker {
        is_resumed: is_resumed(assignment, disk),
        ..assignment.expected.clone()
    }
}

/// Whether the volume lacks its data, and a disk that is not mounted may be the reason. A volume is known to be
/// gone only if it vanished while Docker ran. A volume that was empty before lacks nothing. The files in a former
/// directory do not count, although the marker beside them is current.
fn is_absent(assignment: &VolumeAssignment, disk: &DiskState) -> bool {
    let was_here = !matches!(
        assignment.state(),
        VolumeState::Unknown | VolumeState::Missing | VolumeState::External
    );
    let is_emptied = !disk.has_data && !disk.was_empty;
    let may_be_unmounted = match matching_marker(assignment, disk) {
        Some(marker) if disk.is_former_dir && marker.satisfies(&assignment.expected) => true,
        Some(_) => is_emptied && disk.is_other_dir,
        None => is_emptied && was_here && !disk.was_seen,
    };
    assignment.is_established && may_be_unmounted
}

/// Returns the marker on disk, if it belongs to this volume and the directory exists.
fn matching_marker<'a>(assignment: &VolumeAssignment, disk: &'a DiskState) -> Option<&'a VolumeMarker> {
    let marker = disk.marker.as_ref();
    marker.filter(|marker| disk.exists && marker.id == assignment.expected.id)
}

/// Whether the node has the data that the managers considered lost, or a user's copy of it.
fn is_resumed(assignment: &VolumeAssignment, disk: &DiskState) -> bool {
    let lost = VolumeMarker {
        generation: assignment.resumes,
        ..assignment.expected.clone()
    };
    let is_copy = assignment.may_be_copy && disk.has_data && disk.marker.is_none();
    let is_original = matching_marker(assignment, disk).is_some_and(|marker| marker.satisfies(&lost));
    assignment.resumes != 0 && (is_original || is_copy)
}
