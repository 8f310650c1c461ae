//! Types that describe where a program is attached to an interface, with pin names and errors. `attach.rs` and `clsact.rs` use them.

use std::path::{Path, PathBuf};

use aya::pin::PinError;
use aya::programs::ProgramError;
use aya::programs::links::LinkError;
use skep_plumbing::{FileError, chain};

use crate::io::device::DeviceError;
use crate::io::object::{ObjectError, Program};

/// How programs get onto interfaces.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Hook {
    /// Kernel 6.6 and later.
    Tcx,
    Clsact,
}

/// A program on the ingress of an interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    pub program: Program,
    pub ifindex: u32,
}

impl Place {
    pub const fn by(self, hook: Hook) -> Placed {
        Placed { place: self, hook }
    }
}

/// A place that has one of our programs, and by what.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Placed {
    pub place: Place,
    pub hook: Hook,
}

impl Placed {
    /// Name of the pin, or of the note about a filter.
    fn file_name(self) -> String {
        let kind = match self.hook {
            Hook::Tcx => "link",
            Hook::Clsact => "filter",
        };
        format!("{kind}_{}_{}", self.place.program.name(), self.place.ifindex)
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
        let place = Place {
            program,
            ifindex: ifindex.parse().ok()?,
        };
        Some(Self { place, hook })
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
    Keep {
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
    fn pins_name_their_place() {
        for program in Program::ALL {
            for hook in [Hook::Tcx, Hook::Clsact] {
                let place = Place {
                    program: *program,
                    ifindex: 42,
                };
                let placed = Placed { place, hook };
                let name = placed.file_name();
                assert_eq!(Placed::parse(&name), Some(placed));
            }
        }
        assert_eq!(Placed::parse("FLOWS"), None);
        assert_eq!(Placed::parse("link_from_nowhere_3"), None);
    }
}
