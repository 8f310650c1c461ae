//! Watches the listening sockets of one local task of each service, for `mesh/core/wrong_ports.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use skep_common::FileError;
use skep_model::Assignments;
use tokio::time::Instant;

use crate::core::endpoint::ConnectedEndpoint;
use crate::core::ports::Port;
use crate::core::problems::Problems;
use crate::io::listener_watch::{Containers, ListenerWatch, read_server_ports};
use crate::io::namespace;
use crate::mesh::core::ipv6::backends;
use crate::mesh::core::wrong_ports::{History, is_checked};

pub struct WrongPorts {
    /// The TCP ports on which each sampled task listens, by the task's id.
    listening: ListenerWatch<BTreeSet<u16>>,
    histories: BTreeMap<String, History>,
    started_at: Instant,
}

impl Default for WrongPorts {
    fn default() -> Self {
        Self {
            listening: ListenerWatch::new(tcp_ports),
            histories: BTreeMap::new(),
            started_at: Instant::now(),
        }
    }
}

impl WrongPorts {
    pub fn sync(
        &mut self,
        assignments: &Assignments,
        locals: &BTreeMap<String, ConnectedEndpoint>,
        problems: &mut Problems,
    ) {
        let mut samples = backends(assignments, locals);
        let mut services = BTreeSet::new();
        samples
            .retain(|backend| is_checked(backend.task) && services.insert(backend.task.service_id.clone()));
        let containers = samples.iter().map(|backend| {
            let namespace = backend.local.namespace.clone();
            (backend.task.id.to_string(), (namespace, BTreeSet::new()))
        });
        let containers: Containers = containers.collect();
        self.histories.retain(|id, _| containers.contains_key(id));
        let results = self.listening.sync(containers);
        for backend in samples {
            let id = backend.task.id.to_string();
            if let Some(listening) = results.get(&id) {
                let history = self.histories.entry(id).or_default();
                problems.extend(history.observe(backend.service, listening, self.started_at.elapsed()));
            }
        }
    }
}

fn tcp_ports(namespace: &Path, _: &BTreeSet<Port>) -> Result<BTreeSet<u16>, FileError> {
    namespace::run_at_path(namespace, || {
        let mut ports = read_server_ports("tcp")?;
        ports.extend(read_server_ports("tcp6")?);
        Ok(ports)
    })?
}
