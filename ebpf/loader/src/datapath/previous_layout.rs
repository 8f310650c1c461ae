//! Finds an earlier agent's eBPF programs if they are still attached and have a different map layout.
//! `attachments.rs` replaces them.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use crate::io::attach_point::{AttachError, AttachPoint, Hook};
use crate::io::{attach, bpffs, flows};

/// The map layout of an earlier build whose programs are still attached.
#[derive(Debug)]
pub(super) struct PreviousLayout {
    pub pins: PathBuf,
    pub layout: u32,
    pub points: BTreeSet<AttachPoint>,
    /// The hook of the old programs. The new programs must use the same hook during the upgrade, so that they
    /// run first.
    pub hook: Hook,
}

impl PreviousLayout {
    /// Finds the newest layout in `older` whose programs are still attached.
    pub fn find(older: &[PathBuf]) -> Result<Option<Self>, AttachError> {
        let mut found: Option<Self> = None;
        for pins in older {
            let attachments = attach::attachments(pins)?;
            let Some(hook) = attachments.first().map(|attachment| attachment.hook) else {
                continue;
            };
            let layout = bpffs::version(pins).unwrap_or(0);
            if found.as_ref().is_none_or(|previous| previous.layout < layout) {
                found = Some(Self {
                    pins: pins.clone(),
                    layout,
                    points: attachments.iter().map(|attachment| attachment.point).collect(),
                    hook,
                });
            }
        }
        Ok(found)
    }

    /// The directory in which this layout's flow tables are pinned. `None` if this build cannot read them.
    pub fn flows(&self) -> Option<&Path> {
        flows::is_readable(self.layout).then_some(self.pins.as_path())
    }
}
