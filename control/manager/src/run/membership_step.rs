//! Names the steps that change a node's membership. `integrity.rs` detects a step that was interrupted.

/// An operation that changes a node's membership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Init,
    Join,
    Leave,
    Restore,
}

impl Step {
    pub(super) const ALL: [Step; 4] = [Step::Init, Step::Join, Step::Leave, Step::Restore];

    pub(super) fn name(self) -> &'static str {
        match self {
            Step::Init => "init",
            Step::Join => "join",
            Step::Leave => "leave",
            Step::Restore => "restore",
        }
    }

    /// Returns the command that users run for this step.
    pub fn command(self) -> String {
        match self {
            Step::Restore => "skep restore".to_string(),
            _ => format!("docker swarm {}", self.name()),
        }
    }
}
