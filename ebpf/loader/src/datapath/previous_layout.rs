//! Finds an earlier agent's eBPF programs if they are still attached and have a different map layout.
//! `attachments.rs` replaces them.

use std::collections::BTreeSet;
use std::path::PathBuf;

use crate::io::attach_point::{AttachError, AttachPoint, Hook};
use crate::io::{attach, bpffs};

/// The map layout of an earlier build whose programs are still attached.
#[derive(Debug)]
pub(super) struct PreviousLayout {
    layout: u32,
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
                    layout,
                    points: attachments.iter().map(|attachment| attachment.point).collect(),
                    hook,
                });
            }
        }
        Ok(found)
    }
}
