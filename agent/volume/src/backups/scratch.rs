//! The scratch directories of one job. Each is next to a volume's data, so that a rename can put fetched data in place. They only ever hold copies. A manifest in the state directory lists them, so that they are removed even after a crash.

use std::fs;
use std::path::{Path, PathBuf};

use skep_common::blocking::{blocking, in_place};
use skep_common::{FileContext, disk, if_found};
use skep_model::Items;
use skep_orchestrator::root::digest;
use skep_orchestrator::volume::bind_mounts::{bound, is_within};
use skep_storage::backups::VolumeDir;

use crate::error::VolumeError;
use crate::local::hazard::leads_through_link;
use crate::local::paths::{VolumePaths, exists, transfer_path};

const NOTES: &str = "volume-work";
const OF_JOB: &str = "job-";
const OF_VOLUME: &str = "volume-";

pub struct Scratch {
    name: String,
    note: PathBuf,
}

impl Scratch {
    fn named(state_dir: &Path, name: String) -> Scratch {
        let note = state_dir.join(NOTES).join(&name);
        Scratch { name, note }
    }

    pub fn of_job(state_dir: &Path, id: &str) -> Scratch {
        Scratch::named(state_dir, format!("{OF_JOB}{id}"))
    }

    /// For a backup that is restored before a task starts.
    pub fn of_volume(state_dir: &Path, volume: &str) -> Scratch {
        let hash = hex::encode(&digest(volume)[..16]);
        Scratch::named(state_dir, format!("{OF_VOLUME}{hash}"))
    }

    /// The ids of the jobs that have a manifest.
    pub fn job_ids(state_dir: &Path) -> Result<Vec<String>, VolumeError> {
        Scratch::noted(state_dir, OF_JOB)
    }

    /// The per-volume scratch areas that have a manifest.
    pub fn of_volumes(state_dir: &Path) -> Result<Vec<Scratch>, VolumeError> {
        let of_volume = |hash: String| Scratch::named(state_dir, format!("{OF_VOLUME}{hash}"));
        Ok(Scratch::noted(state_dir, OF_VOLUME)?
            .into_iter()
            .map(of_volume)
            .collect())
    }

    /// Lists the manifests whose names begin with `prefix`, and returns the names without the prefix.
    fn noted(state_dir: &Path, prefix: &str) -> Result<Vec<String>, VolumeError> {
        let folder = state_dir.join(NOTES);
        let notes = in_place(|| if_found(disk::list(&folder))).on_file("list", &folder)?;
        let id = |note: &PathBuf| Some(note.file_name()?.to_str()?.strip_prefix(prefix)?.to_string());
        Ok(notes.iter().flatten().filter_map(id).collect())
    }

    /// Unique per job and per volume.
    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn is_noted(&self) -> Result<bool, VolumeError> {
        Ok(in_place(|| exists(&self.note))?)
    }

    /// The paths listed in the manifest.
    pub fn all_paths(&self) -> Result<Vec<VolumePaths>, VolumeError> {
        let text = in_place(|| if_found(fs::read_to_string(&self.note))).on_file("read", &self.note)?;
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

    /// Creates an empty scratch directory next to each volume's data. Returns the directory that receives each volume's copy.
    pub async fn begin(&self, volumes: &[(String, PathBuf)]) -> Result<Vec<VolumeDir>, VolumeError> {
        self.remove_folders().await?;
        let text: String = volumes
            .iter()
            .map(|(_, live)| format!("{}\0", live.display()))
            .collect();
        let notes = self.note.parent().unwrap_or(&self.note);
        in_place(|| disk::make_folder(notes).and_then(|()| disk::replace(&self.note, text.as_bytes())))
            .on_file("write", &self.note)?;
        let make = |((volume, _), paths): (&(String, PathBuf), VolumePaths)| {
            // Parents get the default mode. Only root may enter the directories that `make_folder` creates.
            let parent = paths.work.parent().unwrap_or(&paths.work);
            fs::create_dir_all(parent).on_file("create", parent)?;
            disk::make_folder(&paths.incoming()).on_file("create", paths.incoming())?;
            let (folder, volume) = (transfer_path(volume, &paths.incoming())?, volume.clone());
            Ok(VolumeDir { volume, folder })
        };
        let all_paths = self.all_paths()?;
        in_place(|| volumes.iter().zip(all_paths).map(make).collect())
    }

    /// Keeps the manifest.
    pub async fn remove_folders(&self) -> Result<(), VolumeError> {
        for VolumePaths { work, .. } in self.all_paths()? {
            blocking(move || disk::remove_folder(&work).on_file("remove", &work)).await?;
        }
        Ok(())
    }

    pub async fn clear(&self) -> Result<(), VolumeError> {
        // Avoid needless writes: a disk that rejects them must not block a task whose data is already in place.
        if !self.is_noted()? {
            return Ok(());
        }
        self.remove_folders().await?;
        Ok(in_place(|| disk::remove(&self.note)).on_file("remove", &self.note)?)
    }
}

/// Fails if a task's bind mount passes through a symbolic link in the fetched data. Docker follows such links, so they could give a task any directory of this host.
pub fn ensure_plain_mounts(items: &Items, dirs: &[VolumeDir]) -> Result<(), VolumeError> {
    for source in items.tasks.values().flat_map(|task| bound(&task.spec)) {
        for VolumeDir { volume, folder } in dirs.iter().filter(|dir| is_within(source, &dir.volume)) {
            if in_place(|| leads_through_link(folder, &source[volume.len()..]))? {
                return Err(VolumeError::permanent(format!(
                    "a task mounts {source}, which leads through a symbolic link in the backup"
                )));
            }
        }
    }
    Ok(())
}
