//! Decides which nested volumes are kept. Remembers which `VOLUME` directories each image ships empty, because finding
//! that out copies the others.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use skep_common::blocking::in_place;
use skep_common::{FileContext, FileError};
use skep_docker::core::slot_paths::is_placeholder;
use skep_docker::core::userns_remap::UsernsRemap;
use skep_docker::engine::Engine;
use skep_docker::engine::nested_volumes::NestedVolume;
use skep_docker::engine::volumes::is_local;
use tokio::sync::Mutex;

use super::dir::Access;
use crate::error::VolumeError;
use crate::local::path_safety::has_symlink_component;

const MAX_IMAGES: usize = 256;

/// An image's empty directories, by `VOLUME` path.
type EmptyDirs = BTreeMap<PathBuf, Access>;

pub struct Images {
    pub engine: Engine,
    /// The results by image id, oldest first. The owners depend on the Engine's user mapping.
    known: parking_lot::Mutex<Vec<(String, UsernsRemap, EmptyDirs)>>,
    probing: Mutex<()>,
}

impl Images {
    pub fn new(engine: Engine) -> Images {
        Images {
            engine,
            known: parking_lot::Mutex::default(),
            probing: Mutex::default(),
        }
    }

    /// Returns the owner and the mode of a `VOLUME` directory, if the image ships it empty or not at all.
    pub async fn empty_dir(&self, image_id: &str, target: &Path) -> Result<Option<Access>, VolumeError> {
        let remap = self.engine.remap();
        let cached = || {
            let known = self.known.lock();
            let (.., dirs) = known
                .iter()
                .find(|(id, users, _)| id == image_id && *users == remap)?;
            Some(dirs.get(target).copied())
        };
        if let Some(access) = cached() {
            return Ok(access);
        }
        let _probing = self.probing.lock().await;
        if let Some(access) = cached() {
            return Ok(access);
        }
        let dirs = self
            .engine
            .probe_image_volumes(image_id, |dirs| in_place(|| read_empty(dirs)))
            .await??;
        let access = dirs.get(target).copied();
        let mut known = self.known.lock();
        if known.len() >= MAX_IMAGES {
            known.remove(0);
        }
        known.push((image_id.to_string(), remap, dirs));
        Ok(access)
    }

    /// Returns the named volume's directory, if the nested volume is to be kept in it. The directory may not exist yet.
    pub async fn root_if_kept(
        &self,
        image_id: &str,
        nested: &NestedVolume,
    ) -> Result<Option<PathBuf>, VolumeError> {
        if self.empty_dir(image_id, &nested.target).await?.is_none() {
            return Ok(None);
        }
        let root = match self.engine.volume_in_any_driver(&nested.volume).await? {
            Some(volume) if is_local(&volume) => PathBuf::from(volume.mountpoint),
            Some(_) => return Ok(None),
            None => {
                let data_root = self.engine.info().await?.data_root;
                data_root.join("volumes").join(&nested.volume).join("_data")
            }
        };
        // A link at the `VOLUME` path makes the Engine mount somewhere else in the container.
        let is_linked = in_place(|| has_symlink_component(&root, &nested.slots_dir.to_string_lossy()))?;
        Ok((!is_linked).then_some(root))
    }

    /// What the Engine gives to a mount point that it creates.
    pub fn root_access(&self) -> Access {
        let (uid, gid) = self.engine.remap().to_host_ids(0, 0).unwrap_or_default();
        Access {
            uid,
            gid,
            mode: 0o755,
        }
    }
}

fn read_empty(volumes: BTreeMap<PathBuf, PathBuf>) -> Result<EmptyDirs, FileError> {
    let mut empty = EmptyDirs::new();
    for (target, dir) in volumes {
        let found = fs::metadata(&dir).on_file("inspect", &dir)?;
        if has_only_placeholders(&dir).on_file("list", &dir)? {
            let (uid, gid, mode) = (found.uid(), found.gid(), found.mode() & 0o7777);
            empty.insert(target, Access { uid, gid, mode });
        }
    }
    Ok(empty)
}

fn has_only_placeholders(dir: &Path) -> io::Result<bool> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let found = entry.metadata()?;
        if !is_placeholder(&entry.path(), found.is_file(), found.len()) {
            return Ok(false);
        }
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_placeholders_leave_a_directory_empty() {
        for (file, text, is_empty) in [
            (".gitkeep", "", true),
            (".keep", "", true),
            (".gitignore", "*\n!.gitignore\n", true),
            (".env", "A=1", false),
            ("index.html", "", false),
            (".bin/tool", "", false),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
            assert_eq!(has_only_placeholders(dir.path()).unwrap(), is_empty, "{file}");
        }
    }
}
