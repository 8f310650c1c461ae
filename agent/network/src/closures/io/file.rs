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
    /// Whether a confirmation may admit clients. It is true until the firewall has been read.
    bypasses_input: bool,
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
            bypasses_input: true,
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
        if let Closure::ProxiedIpv6 { bypasses_input } = closure {
            self.bypasses_input = bypasses_input;
        }
        let spared = self.spared.select(closure, affected, self.has_served);
        problems.extend(self.save(self.spared.clone()).err().map(|error| chain(&error)));
        problems.extend(closure.problem(&spared));
        spared
    }

    /// Lets the spared ports close, and returns them. Admits no further client, unless `may_bypass_input`.
    ///
    /// # Errors
    /// When the file cannot be written. Nothing changes then.
    pub fn confirm(&mut self, may_bypass_input: bool) -> Result<BTreeSet<String>, FileError> {
        let mut confirmed = self.spared.clone();
        let ports = confirmed.confirm(self.bypasses_input && !may_bypass_input);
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

#[cfg(test)]
mod tests {
    use skep_ebpf_loader::Protocol;

    use super::*;

    #[test]
    fn a_confirmation_opens_no_port_unasked() {
        for (bypasses_input, may_bypass, confirmed) in [(true, false, 1), (true, true, 2), (false, false, 2)]
        {
            let dir = tempfile::tempdir().unwrap();
            let mut closures = Closures::load(dir.path(), false);
            for (closure, number) in [(Closure::Ufw, 80), (Closure::ProxiedIpv6 { bypasses_input }, 25)] {
                let protocol = Protocol::Tcp;
                closures.spare(
                    closure,
                    &[Port { protocol, number }].into(),
                    &mut Problems::default(),
                );
            }
            let ports = closures.confirm(may_bypass).unwrap();
            assert!(ports.contains("80/tcp") && ports.len() == confirmed, "{ports:?}");
        }
    }
}
