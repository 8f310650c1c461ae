//! Tells the managers that a user has removed a volume with `docker volume rm`. They decide whether the
//! removal was deliberate (`control/orchestrator/src/apply/volume_records/removal.rs`).

use skep_host::error_format::chain;
use skep_manager::NodeClient;
use skep_model::shell::{inline, quote};
use skep_model::{ReportVolumes, VolumeMarker, VolumeReportKind};
use skep_orchestrator::volume_data::bind_mounts::is_dir;

use crate::error::VolumeError;
use crate::local::data_dirs::Store;
use crate::local::verify::inspect;

/// Returns the marker of a volume that is about to be removed. Without a readable marker, the data is not
/// known to be current, so its removal does not count as deliberate.
pub async fn marker_of(store: &Store, name: &str) -> Option<VolumeMarker> {
    let read = async {
        match !is_dir(name) && store.may_be_local(name).await? {
            true => Ok(inspect(store, name).await??.marker),
            false => Ok(None),
        }
    };
    read.await.unwrap_or_else(|error: VolumeError| {
        tracing::warn!(
            volume = name,
            error = error.text,
            "cannot read the marker of a volume"
        );
        None
    })
}

/// Reports that the volume with this marker was removed.
///
/// # Errors
/// Fails if no manager responds. The message is meant for users.
pub async fn report(client: &NodeClient, marker: VolumeMarker) -> Result<(), VolumeError> {
    let name = marker.name.clone();
    let report = ReportVolumes {
        kind: VolumeReportKind::Removed.into(),
        markers: vec![marker],
        ..ReportVolumes::default()
    };
    client.report_volumes(report).await.map_err(|error| {
        VolumeError::transient(format!(
            "volume {name} was removed, but the swarm may restore it from its backup or standby: {}. \
             To prevent that, run {} on a manager",
            chain(&error),
            inline(&format!("skep volume forget {}", quote(&name)))
        ))
    })
}
