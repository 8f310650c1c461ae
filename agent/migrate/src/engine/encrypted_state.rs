//! Stores a swarm's state on disk during `skep migrate`, because services are removed from one swarm before
//! they are imported into the other. The state is encrypted like a backup, and stored in Docker's data root.
//! The key is in `/etc/skep`, so a copy of only one of the two directories reveals no secret.

use std::path::{Path, PathBuf};

use anyhow::Context;
use skep_common::{disk, if_found};
use skep_model::feature_level;
use skep_orchestrator::backup_file::{Backup, BackupKey};

const KEY_FILE: &str = "/etc/skep/migrate-undo.key";

pub struct SealedState {
    file: PathBuf,
    key: PathBuf,
}

impl SealedState {
    /// Uses a file next to Docker's `swarm` directory.
    pub fn beside(swarm_dir: &Path) -> SealedState {
        SealedState {
            file: swarm_dir.with_file_name("swarm.from-skep"),
            key: PathBuf::from(KEY_FILE),
        }
    }

    pub fn exists(&self) -> bool {
        disk::exists(&self.file)
    }

    /// Stores the state durably and atomically: after a power cut, the file has the old or the new state.
    pub fn store(&self, backup: &Backup) -> anyhow::Result<()> {
        let key = match self.read_key()? {
            Some(key) => key,
            None => {
                let key = BackupKey::new(rand::random());
                let created = self.key.parent().map_or(Ok(()), disk::create_dir_all);
                let written = created.and_then(|()| disk::replace(&self.key, key.text().as_bytes()));
                written.with_context(|| format!("write {}", self.key.display()))?;
                key
            }
        };
        let sealed = backup.seal(&key, rand::random())?;
        disk::replace(&self.file, &sealed).with_context(|| format!("write {}", self.file.display()))
    }

    pub fn load(&self) -> anyhow::Result<Option<Backup>> {
        let reading = || format!("read {}", self.file.display());
        let Some(sealed) = if_found(disk::read(&self.file)).with_context(reading)? else {
            return Ok(None);
        };
        let missing = || format!("{}: its key {} is missing", reading(), self.key.display());
        let key = self.read_key()?.with_context(missing)?;
        Ok(Some(
            Backup::open(&sealed, &key, feature_level::LATEST).with_context(reading)?,
        ))
    }

    /// Deletes the state, and then its key. In the other order, an interrupted command could be left with a
    /// state that it cannot decrypt.
    pub fn delete(&self) -> anyhow::Result<()> {
        for path in [
            &disk::temp_path(&self.file),
            &self.file,
            &disk::temp_path(&self.key),
            &self.key,
        ] {
            disk::remove(path).with_context(|| format!("remove {}", path.display()))?;
        }
        Ok(())
    }

    fn read_key(&self) -> anyhow::Result<Option<BackupKey>> {
        let reading = || format!("read {}", self.key.display());
        let text = if_found(disk::read(&self.key)).with_context(reading)?;
        let key = text.map(|text| BackupKey::parse(&String::from_utf8_lossy(&text)));
        key.transpose().with_context(reading)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_state_opens_only_with_its_key_and_both_are_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let sealed = SealedState {
            file: dir.path().join("state"),
            key: dir.path().join("etc/key"),
        };
        assert!(sealed.load().unwrap().is_none());
        let backup = Backup {
            created_at: 1,
            node_id: "swordfish".into(),
            state: Default::default(),
        };
        sealed.store(&backup).unwrap();
        assert!(!String::from_utf8_lossy(&disk::read(&sealed.file).unwrap()).contains("swordfish"));
        assert_eq!(sealed.load().unwrap().unwrap().node_id, "swordfish");
        disk::remove(&sealed.key).unwrap();
        assert!(sealed.load().err().unwrap().to_string().contains("is missing"));
        sealed.store(&backup).unwrap();
        sealed.delete().unwrap();
        assert!(!sealed.exists() && !sealed.key.exists());
    }
}
