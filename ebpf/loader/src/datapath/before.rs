//! Finds an earlier agent's eBPF programs if they are still attached and have a different map layout. `places.rs` replaces them.

use std::collections::BTreeSet;
use std::path::PathBuf;

use crate::io::place::{AttachError, Hook, Place};
use crate::io::{attach, bpffs, flows};

/// Pins of another layout with programs in their places.
#[derive(Debug)]
pub(super) struct Before {
    pub pins: PathBuf,
    pub layout: u32,
    pub places: BTreeSet<Place>,
    hook: Hook,
}

impl Before {
    /// Of several the newest.
    pub fn find(older: &[PathBuf]) -> Result<Option<Self>, AttachError> {
        let mut found: Option<Self> = None;
        for pins in older {
            let placed = attach::placed(pins)?;
            let Some(hook) = placed.first().map(|placed| placed.hook) else {
                continue;
            };
            let layout = bpffs::version(pins).unwrap_or(0);
            if found.as_ref().is_none_or(|before| before.layout < layout) {
                found = Some(Self {
                    pins: pins.clone(),
                    layout,
                    places: placed.iter().map(|placed| placed.place).collect(),
                    hook,
                });
            }
        }
        Ok(found)
    }

    /// As long as both stand, they are asked in the order of one kind of hook.
    pub fn hook(&self) -> Hook {
        self.hook
    }

    /// Where its flows are, if this build can read them.
    pub fn flows(&self) -> Option<&PathBuf> {
        flows::is_readable(self.layout).then_some(&self.pins)
    }
}
