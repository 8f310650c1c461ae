//! Selects the standalone containers (`docker run --restart`) that Docker could not start while Skep's
//! network was down. `agent/node/src/member/restart_standalone_containers.rs` decides when to check for these
//! containers, and starts them.
//!
//! Docker tries only once to restart a container. If that attempt fails, Docker records nothing but the error
//! text.

/// The prefix of all errors that mean "this node has no data plane", including the network driver's error.
pub const NOT_UP: &str = "the network of this node is not up";
/// The driver's error when the data plane exists but does not work yet.
pub const NOT_APPLIED: &str = "the data plane did not take the endpoint";
/// Follows [`NOT_APPLIED`] somewhere in the error if the data plane was only too slow.
pub const TIMED_OUT: &str = "timed out";
/// Substrings of Docker's errors while the agent was down: Docker did not find the driver, or could not
/// connect to its socket.
const AGENT_DOWN_ERRORS: [&str; 2] = ["plugin \"skep\" not found", "/skep.sock"];

/// A container that has run before and does not run now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExitedContainer {
    pub has_restart_policy: bool,
    /// Why its latest start failed; empty if it did not fail.
    pub error: String,
}

/// Whether the container is stopped only because Skep's network was down when Docker tried to start it.
pub fn should_start(container: &ExitedContainer) -> bool {
    let mut causes = [NOT_UP, NOT_APPLIED].into_iter().chain(AGENT_DOWN_ERRORS);
    container.has_restart_policy && causes.any(|cause| container.error.contains(cause))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn starts_only_containers_that_failed_without_network() {
        let due = |has_restart_policy, error: &str| {
            let error = error.to_string();
            should_start(&ExitedContainer {
                has_restart_policy,
                error,
            })
        };
        // These are the error texts of Docker 20.10.
        for error in [
            r#"failed to add endpoint: plugin "skep" not found"#,
            "failed to create endpoint a on network b: remote: the network of this node is not up: see `skep status`",
            "failed to create endpoint a on network b: dial unix /run/docker/plugins/skep.sock: connect: no such file or directory",
        ] {
            assert!(due(true, error) && !due(false, error), "{error}");
        }
        for error in [
            "",
            "remote: port 80 of this node cannot be published: another container publishes it",
        ] {
            assert!(!due(true, error), "{error}");
        }
    }
}
