//! The scratch directories of one job. Each is next to a volume's data, so that a rename can put fetched data
//! in place. They only ever hold copies. A manifest in the state directory lists them, so that they are
//! removed even after a crash.

use std::fs;
use std::path::{Path, PathBuf};

use skep_common::blocking::{blocking, in_place};
use skep_common::{FileContext, disk, if_found};
use skep_model::{Assignments, VolumeJobId};
use skep_orchestrator::trusted_roots::digest;
use skep_orchestrator::volume_data::bind_mounts::{bind_sources, is_within};
use skep_storage::backups::VolumeDir;

use crate::error::VolumeError;
use crate::local::path_safety::has_symlink_component;
use crate::local::paths::{VolumePaths, exists, transfer_path};

const MANIFEST_DIR: &str = "volume-work";
const JOB_PREFIX: &str = "job-";
const VOLUME_PREFIX: &str = "volume-";

pub struct Scratch {
    name: String,
    manifest: PathBuf,
}

impl Scratch {
    fn named(state_dir: &Path, name: String) -> Scratch {
        let manifest = state_dir.join(MANIFEST_DIR).join(&name);
        Scratch { name, manifest }
    }

    pub fn for_job(state_dir: &Path, id: &VolumeJobId) -> Scratch {
        Scratch::named(state_dir, format!("{JOB_PREFIX}{id}"))
    }

    /// The scratch area for a backup that is restored before a task starts.
    pub fn for_volume(state_dir: &Path, volume: &str) -> Scratch {
        let hash = hex::encode(&digest(volume)[..16]);
        Scratch::named(state_dir, format!("{VOLUME_PREFIX}{hash}"))
    }

    /// The ids of the jobs that have a manifest.
    pub fn job_ids(state_dir: &Path) -> Result<Vec<VolumeJobId>, VolumeError> {
        let ids = Scratch::list_manifests(state_dir, JOB_PREFIX)?;
        Ok(ids.into_iter().map(VolumeJobId::from).collect())
    }

    /// The per-volume scratch areas that have a manifest.
    pub fn list_for_volumes(state_dir: &Path) -> Result<Vec<Scratch>, VolumeError> {
        let from_hash = |hash: String| Scratch::named(state_dir, format!("{VOLUME_PREFIX}{hash}"));
        Ok(Scratch::list_manifests(state_dir, VOLUME_PREFIX)?
            .into_iter()
            .map(from_hash)
            .collect())
    }

    /// Lists the manifests whose names begin with `prefix`, and returns the names without the prefix.
    fn list_manifests(state_dir: &Path, prefix: &str) -> Result<Vec<String>, VolumeError> {
        let dir = state_dir.join(MANIFEST_DIR);
        let manifests = in_place(|| if_found(disk::list(&dir))).on_file("list", &dir)?;
        let id = |manifest: &PathBuf| Some(manifest.file_name()?.to_str()?.strip_prefix(prefix)?.to_string());
        Ok(manifests.iter().flatten().filter_map(id).collect())
    }

    /// The name of the scratch area. It is unique per job and per volume.
    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn has_manifest(&self) -> Result<bool, VolumeError> {
        Ok(in_place(|| exists(&self.manifest))?)
    }

    /// The paths listed in the manifest.
    pub fn all_paths(&self) -> Result<Vec<VolumePaths>, VolumeError> {
        let text =
            in_place(|| if_found(fs::read_to_string(&self.manifest))).on_file("read", &self.manifest)?;
        let paths = |(number, live): (usize, &str)| VolumePaths {
            live: live.into(),
            work: Path::new(live).with_file_name(format!(".skep-{}-{number}", self.name)),
        };
        Ok(text
            .unwrap_or_default()
            .split_terminator('\0')
            .enumerate()
            .map(paths)
            .collect())
    }

    /// Creates an empty scratch directory next to each volume's data. Returns the directory that receives
    /// each volume's copy.
    pub async fn begin(&self, volumes: &[(String, PathBuf)]) -> Result<Vec<VolumeDir>, VolumeError> {
        self.remove_dirs().await?;
        let text: String = volumes
            .iter()
            .map(|(_, live)| format!("{}\0", live.display()))
            .collect();
        let manifest_dir = self.manifest.parent().unwrap_or(&self.manifest);
        in_place(|| {
            disk::create_dir_all(manifest_dir).and_then(|()| disk::replace(&self.manifest, text.as_bytes()))
        })
        .on_file("write", &self.manifest)?;
        let make = |((volume, _), paths): (&(String, PathBuf), VolumePaths)| {
            paths.create_incoming_dir()?;
            let dir = transfer_path(volume, &paths.incoming_dir())?;
            let volume = volume.clone();
            Ok(VolumeDir { volume, dir })
        };
        let all_paths = self.all_paths()?;
        in_place(|| volumes.iter().zip(all_paths).map(make).collect())
    }

    /// Removes the scratch directories, but keeps the manifest.
    pub async fn remove_dirs(&self) -> Result<(), VolumeError> {
        for VolumePaths { work, .. } in self.all_paths()? {
            blocking(move || disk::remove_dir_all(&work).on_file("remove", &work)).await?;
        }
        Ok(())
    }

    pub async fn clear(&self) -> Result<(), VolumeError> {
        // Without a manifest there is nothing to remove, so do not write to the disk. A task whose data is
        // already in place must be able to start even if the disk rejects writes.
        if !self.has_manifest()? {
            return Ok(());
        }
        self.remove_dirs().await?;
        Ok(in_place(|| disk::remove(&self.manifest)).on_file("remove", &self.manifest)?)
    }
}

/// Fails if a task's bind mount passes through a symbolic link in the fetched data. Docker follows such
/// links, so they could give a task any directory of this host.
pub fn ensure_no_symlink_mounts(assignments: &Assignments, dirs: &[VolumeDir]) -> Result<(), VolumeError> {
    for source in assignments
        .tasks
        .values()
        .flat_map(|task| bind_sources(&task.spec))
    {
        for VolumeDir {
            volume,
            dir: data_dir,
        } in dirs.iter().filter(|dir| is_within(source, &dir.volume))
        {
            if in_place(|| has_symlink_component(data_dir, &source[volume.len()..]))? {
                return Err(VolumeError::permanent(format!(
                    "a task mounts {source}, which leads through a symbolic link in the backup"
                )));
            }
        }
    }
    Ok(())
}
