//! Keeps the spared ports in `network/closures.json`.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use skep_common::checksummed_file::{self, Content};
use skep_common::{FileContext, FileError, disk};
use skep_host::error_format::chain;

use crate::closures::core::spared::{Closure, Spared};
use crate::core::ports::Port;
use crate::core::problems::Problems;

pub struct Closures {
    path: PathBuf,
    spared: Spared,
    /// The file's content.
    saved: Spared,
    /// Whether an earlier build may have served this node's ports.
    has_served: bool,
}

impl Closures {
    /// `is_new` is whether the node has just joined. Its file is then from another swarm.
    pub fn load(state_dir: &Path, is_new: bool) -> Self {
        let path = state_dir.join("network").join("closures.json");
        let stored = match checksummed_file::read(&path) {
            _ if is_new => None,
            Content::Missing => Some(Ok(Spared::default())),
            Content::Intact(bytes) => Some(serde_json::from_slice(&bytes).map_err(|error| error.to_string())),
            Content::Damaged(reason) => Some(Err(reason)),
        };
        // A damaged file must not open the ports that the user has confirmed.
        let stored = stored.transpose().unwrap_or_else(|reason| {
            tracing::warn!(reason, path = %path.display(), "cannot read the unconfirmed ports; closing them");
            None
        });
        Self {
            path,
            has_served: stored.is_some(),
            saved: stored.clone().unwrap_or_default(),
            spared: stored.unwrap_or_default(),
        }
    }

    /// Returns those of the `affected` ports that must stay open, and reports them. The first call for a closure
    /// decides which ports can be spared, so it needs the node's real ports. Call it even if none is affected.
    pub fn spare(
        &mut self,
        closure: Closure,
        affected: &BTreeSet<Port>,
        problems: &mut Problems,
    ) -> BTreeSet<Port> {
        let spared = self.spared.select(closure, affected, self.has_served);
        problems.extend(self.save(self.spared.clone()).err().map(|error| chain(&error)));
        problems.extend(closure.problem(&spared));
        spared
    }

    /// Lets all spared ports close, and returns them.
    ///
    /// # Errors
    /// When the file cannot be written. Nothing changes then.
    pub fn confirm(&mut self) -> Result<BTreeSet<String>, FileError> {
        let mut confirmed = self.spared.clone();
        let ports = confirmed.confirm();
        self.save(confirmed.clone())?;
        self.spared = confirmed;
        Ok(ports)
    }

    fn save(&mut self, spared: Spared) -> Result<(), FileError> {
        if spared != self.saved {
            let operation = "write the unconfirmed ports to";
            let bytes = serde_json::to_vec(&spared).on_file(operation, &self.path)?;
            let created = self.path.parent().map_or(Ok(()), disk::create_dir_all);
            let written = created.and_then(|()| checksummed_file::write(&self.path, &bytes, true));
            written.on_file(operation, &self.path)?;
            self.saved = spared;
        }
        Ok(())
    }
}
