//! Attaches the socket programs. They let a node's own processes reach published ports, and forbid binding to
//! these ports. If attaching fails, other packets are still forwarded, and the next sync tries again. See
//! `io/cgroup.rs` for the system calls.

use super::Datapath;
use crate::io::cgroup::{self, Group};
use crate::tables::SocketProblem;

impl Datapath {
    /// Replaces the programs in the links that an earlier agent pinned.
    pub(super) fn take_over_sockets(&mut self) {
        for group in Group::ALL {
            if cgroup::is_attached(&self.pins, group)
                && let Some(problem) = self.attach_group(group)
            {
                // The next sync tries again to attach the programs, and reports the problem.
                tracing::debug!(?problem, "the previous agent's socket programs stay attached");
            }
        }
    }

    /// Attaches the missing socket programs. They take effect at once, so the maps must be complete.
    pub(super) fn attach_sockets(&mut self) -> Vec<SocketProblem> {
        let groups = Group::ALL.into_iter();
        groups.filter_map(|group| self.attach_group(group)).collect()
    }

    fn attach_group(&mut self, group: Group) -> Option<SocketProblem> {
        if self.sockets.contains(&group) {
            return None;
        }
        match cgroup::attach(&mut self.object, &self.pins, group) {
            Ok(()) => {
                self.sockets.insert(group);
                None
            }
            Err(error) => Some(match group {
                Group::Dial => SocketProblem::NoLocalAccess(error.to_string()),
                Group::Guard => SocketProblem::NoBindGuard(error.to_string()),
            }),
        }
    }
}
