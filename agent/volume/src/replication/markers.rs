//! The markers of the data in a standby. The source sends them with each recovery point that has changes. The
//! standby node reports them to a restored swarm, whose records may have lower versions.

use std::path::Path;

use serde_json::json;
use skep_common::chain;
use skep_model::{Assignments, VolumeMarker};
use skep_storage::replication::read_metadata;

/// Returns the metadata for a recovery point of the data with these markers.
pub fn encode(markers: &[VolumeMarker]) -> String {
    json!(markers).to_string()
}

/// Returns the markers of the node's assigned standbys, which are in `standbys_dir`. Their names are empty,
/// so that the managers do not mistake a standby for a volume. This function blocks.
///
/// An unreadable standby is skipped, because tasks wait for the node's report.
pub fn list(standbys_dir: &Path, assignments: &Assignments) -> Vec<VolumeMarker> {
    let mut markers = Vec::new();
    let replications = assignments.replications.values();
    for replication in replications.filter(|replication| !replication.is_source) {
        let id = replication.id.as_str();
        match read(&standbys_dir.join(id).join("copy")) {
            Ok(found) => markers.extend(found),
            Err(error) => {
                tracing::warn!(id, error = %chain(&*error), "cannot read the markers of a standby copy")
            }
        }
    }
    for marker in &mut markers {
        marker.name.clear();
    }
    markers
}

fn read(location: &Path) -> anyhow::Result<Vec<VolumeMarker>> {
    match read_metadata(location)? {
        Some(metadata) => Ok(serde_json::from_str(&metadata)?),
        None => Ok(Vec::new()),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use skep_model::ReplicationAssignment;
    use skep_storage::Options;
    use skep_storage::replication::{Commit, Replicator, run_standby};
    use tokio::io::duplex;
    use tokio::sync::watch;

    use super::*;

    /// Runs a session with one recovery point, from `dir/data` to the standby `dir/r1`.
    async fn replicate(dir: &Path, at: i64, metadata: String) {
        let (data, location) = (dir.join("data"), dir.join("r1/copy"));
        fs::create_dir_all(&data).unwrap();
        fs::create_dir_all(&location).unwrap();
        let options = Options {
            keep_free: 0,
            ..Options::default()
        };
        let (near, far) = duplex(1 << 20);
        let source = async move {
            let mut replicator = Replicator::start(near, vec![data], options).await.unwrap();
            replicator.catch_up().await.unwrap();
            replicator.capture().await.unwrap().unwrap();
            let commit = Commit {
                at,
                pause_ms: 0,
                metadata,
            };
            replicator.end_round(Some(commit)).await.unwrap();
        };
        let standby = run_standby(far, &location, 1, options, watch::Sender::default());
        let ((), _disconnected) = tokio::join!(source, standby);
    }

    #[tokio::test]
    async fn a_standby_reports_the_last_markers_that_it_has_received() {
        let dir = tempfile::tempdir().unwrap();
        let marker = |name: &str, version| VolumeMarker {
            id: "id".into(),
            name: name.to_string(),
            generation: 7,
            version,
            ..VolumeMarker::default()
        };
        let mut assignments = Assignments::default();
        assignments.put(ReplicationAssignment {
            id: "r1".into(),
            ..ReplicationAssignment::default()
        });
        assert_eq!(list(dir.path(), &assignments), []);

        replicate(dir.path(), 1, encode(&[marker("db", 1)])).await;
        replicate(dir.path(), 2, encode(&[marker("db", 2)])).await;
        replicate(dir.path(), 3, String::new()).await;
        assert_eq!(list(dir.path(), &assignments), [marker("", 2)]);
        assert_eq!(list(dir.path(), &Assignments::default()), []);
    }
}
