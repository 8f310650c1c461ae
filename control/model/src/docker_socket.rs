//! Decides which socket a container gets when it mounts `/var/run/docker.sock`. By default it gets Skep's
//! socket, so that tools in the container see the swarm. With the label `skep.docker-socket=engine`, it gets
//! the Docker Engine's socket.

/// The paths at which clients expect Docker's socket.
const DEFAULT_PATHS: [&str; 2] = ["/var/run/docker.sock", "/run/docker.sock"];
/// If this label has the value `engine`, the container gets the Docker Engine's socket instead of Skep's
/// socket.
pub const LABEL: &str = "skep.docker-socket";

/// Whether the source of a bind mount is Docker's socket.
pub fn is_socket(source: &str) -> bool {
    DEFAULT_PATHS.contains(&source)
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sockets {
    pub skep: String,
    pub engine: String,
}

impl Sockets {
    /// Returns the socket to mount instead of `source`. Returns `None` if `source` is not Docker's socket or
    /// is already the right one.
    pub fn replacement_for(&self, source: &str, label: Option<&str>) -> Option<&str> {
        let socket = if label == Some("engine") {
            &self.engine
        } else {
            &self.skep
        };
        (is_socket(source) && !is_socket(socket)).then_some(socket)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn label_selects_the_mounted_socket() {
        let sockets = |skep: &str, engine: &str| Sockets {
            skep: skep.into(),
            engine: engine.into(),
        };
        let beside = sockets("/run/skep/docker.sock", "/var/run/docker.sock");
        assert_eq!(
            beside.replacement_for("/run/docker.sock", None),
            Some("/run/skep/docker.sock")
        );
        assert_eq!(
            beside.replacement_for("/var/run/docker.sock", Some("engine")),
            None
        );
        assert_eq!(beside.replacement_for("/srv", None), None);
        let taken = sockets("/var/run/docker.sock", "/run/docker-engine/docker.sock");
        assert_eq!(taken.replacement_for("/run/docker.sock", Some("skep")), None);
        assert_eq!(
            taken.replacement_for("/var/run/docker.sock", Some("engine")),
            Some("/run/docker-engine/docker.sock")
        );
    }
}
