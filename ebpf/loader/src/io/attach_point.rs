//! Types that describe where a program is attached to an interface, with pin names and errors. `attach.rs`
//! and `clsact.rs` use them.

use std::path::{Path, PathBuf};

use aya::pin::PinError;
use aya::programs::ProgramError;
use aya::programs::links::LinkError;
use skep_common::{FileError, chain};

use crate::io::device::DeviceError;
use crate::io::program_loader::{ObjectError, Program};

/// The kernel mechanism that attaches programs to interfaces.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Hook {
    /// tcx links, which need Linux 6.6 or later.
    Tcx,
    Clsact,
}

/// A program and the interface to which it is attached.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct AttachPoint {
    pub program: Program,
    pub ifindex: u32,
}

impl AttachPoint {
    pub const fn with_hook(self, hook: Hook) -> Attachment {
        Attachment { point: self, hook }
    }
}

/// An attach point with the hook that it uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Attachment {
    pub point: AttachPoint,
    pub hook: Hook,
}

impl Attachment {
    /// The file name that records this attachment: a pinned link for tcx, or an empty directory for clsact.
    fn file_name(self) -> String {
        let kind = match self.hook {
            Hook::Tcx => "link",
            Hook::Clsact => "filter",
        };
        format!("{kind}_{}_{}", self.point.program.name(), self.point.ifindex)
    }

    pub fn path(self, pins: &Path) -> PathBuf {
        pins.join(self.file_name())
    }

    pub fn parse(name: &str) -> Option<Self> {
        let (hook, name) = match name.split_once('_')? {
            ("link", rest) => (Hook::Tcx, rest),
            ("filter", rest) => (Hook::Clsact, rest),
            _ => return None,
        };
        let (program, ifindex) = name.rsplit_once('_')?;
        let program = *Program::ALL.iter().find(|p| p.name() == program)?;
        let point = AttachPoint {
            program,
            ifindex: ifindex.parse().ok()?,
        };
        Some(Self { point, hook })
    }
}

#[derive(Debug, thiserror::Error)]
pub enum AttachError {
    #[error(transparent)]
    Device(#[from] DeviceError),
    #[error(transparent)]
    Object(#[from] ObjectError),
    #[error(transparent)]
    Bpffs(#[from] FileError),
    #[error("open pinned link {path}: {}", chain(source))]
    Open { path: PathBuf, source: LinkError },
    #[error("attach {program} to interface {interface}: {}", chain(source))]
    Attach {
        program: &'static str,
        interface: Box<str>,
        source: ProgramError,
    },
    #[error("keep the link of {program} on interface {ifindex}: {}", chain(source))]
    IntoFdLink {
        program: &'static str,
        ifindex: u32,
        source: LinkError,
    },
    #[error("detach {program} from interface {interface}: {}", chain(source))]
    Detach {
        program: &'static str,
        interface: Box<str>,
        source: ProgramError,
    },
    #[error("pin {path}: {}", chain(source))]
    Pin { path: PathBuf, source: PinError },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pin_names_encode_attach_point() {
        for program in Program::ALL {
            for hook in [Hook::Tcx, Hook::Clsact] {
                let point = AttachPoint {
                    program: *program,
                    ifindex: 42,
                };
                let attachment = Attachment { point, hook };
                let name = attachment.file_name();
                assert_eq!(Attachment::parse(&name), Some(attachment));
            }
        }
        assert_eq!(Attachment::parse("FLOWS"), None);
        assert_eq!(Attachment::parse("link_from_nowhere_3"), None);
    }
}
