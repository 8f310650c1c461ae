//! Watches the listening sockets of one local task of each service, for `mesh/core/wrong_ports.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use skep_common::FileError;
use skep_model::Assignments;
use tokio::time::Instant;

use crate::core::endpoint::ConnectedEndpoint;
use crate::core::ports::Port;
use crate::core::problems::Problems;
use crate::io::listener_watch::{Containers, ListenerWatch};
use crate::io::namespace;
use crate::io::server_sockets::read_listening;
use crate::mesh::core::ipv6::backends;
use crate::mesh::core::wrong_ports::{History, is_checked};

pub struct WrongPorts {
    /// The ports on which each sampled task listens, by the task's id.
    listening: ListenerWatch<BTreeSet<Port>>,
    histories: BTreeMap<String, History>,
    started_at: Instant,
}

impl Default for WrongPorts {
    fn default() -> Self {
        Self {
            listening: ListenerWatch::new(listening_ports),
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
        samples.retain(|backend| {
            is_checked(backend.task, backend.service) && services.insert(backend.task.service_id.clone())
        });
        let containers = samples.iter().map(|backend| {
            let namespace = backend.local.namespace.clone();
            (backend.task.id.to_string(), (namespace, backend.target_ports()))
        });
        let containers: Containers = containers.collect();
        self.histories.retain(|id, _| containers.contains_key(id));
        let results = self.listening.sync(containers);
        for backend in samples {
            let id = backend.task.id.to_string();
            if let Some(listening) = results.get(&id) {
                let history = self.histories.entry(id).or_default();
                let now = self.started_at.elapsed();
                problems.extend(history.observe(backend.service, backend.target_ports(), listening, now));
            }
        }
    }
}

/// Returns all ports on which a container accepts clients, for the protocols of `targets`.
fn listening_ports(namespace: &Path, targets: &BTreeSet<Port>) -> Result<BTreeSet<Port>, FileError> {
    namespace::run_at_path(namespace, || {
        Ok(&read_listening(targets, "")? | &read_listening(targets, "6")?)
    })?
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::net::{IpAddr, Ipv4Addr, TcpListener, UdpSocket};
    use std::os::fd::AsRawFd;

    use skep_model::{
        NetworkAttachment, PortConfig, Protocol, PublishMode, PublishedServiceAssignment, PublishedTask,
        TaskAssignment,
    };

    use super::*;
    use crate::mesh::core::wrong_ports::START_PERIOD;

    const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 2);

    /// A task on a stack's network and on the ingress network, with one published port.
    fn assignments(protocol: Protocol, target_port: u32) -> Assignments {
        let ingress = NetworkAttachment {
            addresses: vec![IpAddr::V4(ADDRESS).into()],
            ..NetworkAttachment::default()
        };
        let task = TaskAssignment {
            networks: vec![NetworkAttachment::default(), ingress],
            ..TaskAssignment::default()
        };
        let port = PortConfig {
            published_port: 8080,
            target_port,
            protocol: protocol.into(),
            publish_mode: PublishMode::Ingress.into(),
            ..PortConfig::default()
        };
        let service = PublishedServiceAssignment {
            ports: vec![port],
            tasks: vec![PublishedTask::default()],
            ..PublishedServiceAssignment::default()
        };
        Assignments {
            published: [(task.service_id.clone(), service)].into(),
            tasks: [(task.id.clone(), task)].into(),
            ..Assignments::default()
        }
    }

    #[tokio::test(start_paused = true)]
    #[ignore = "needs root"]
    async fn a_closed_port_of_a_stack_service_is_reported() {
        let (file, _sockets) = namespace::run_in_new(|| {
            let loopback = ["link", "set", "lo", "up"];
            assert!(
                std::process::Command::new("ip")
                    .args(loopback)
                    .status()
                    .unwrap()
                    .success()
            );
            let tcp = ["0.0.0.0:80", "[::]:82", "127.0.0.1:83"].map(|at| TcpListener::bind(at).unwrap());
            let udp = ["0.0.0.0:53", "[::]:54"].map(|at| UdpSocket::bind(at).unwrap());
            (File::open("/proc/thread-self/ns/net").unwrap(), (tcp, udp))
        })
        .unwrap();
        let local = ConnectedEndpoint {
            network_id: "ingress".into(),
            vni: 0,
            address: ADDRESS,
            address_v6: None,
            ifindex: 1,
            container: 1,
            namespace: format!("/proc/self/fd/{}", file.as_raw_fd()).into(),
            internal: false,
            alias_index: None,
            ports: Vec::new(),
        };
        let locals = BTreeMap::from([("endpoint".to_string(), local)]);
        for (protocol, target, is_reported) in [
            (Protocol::Tcp, 80, false),
            (Protocol::Tcp, 81, true),
            (Protocol::Tcp, 82, false),
            (Protocol::Tcp, 83, true),
            (Protocol::Udp, 53, false),
            (Protocol::Udp, 54, false),
            (Protocol::Udp, 80, true),
        ] {
            let assignments = assignments(protocol, target);
            let mut watch = WrongPorts::default();
            let mut problems = Problems::default();
            // The first pass starts the probe, and the second starts the period.
            for _ in 0..2 {
                watch.sync(&assignments, &locals, &mut problems);
                tokio::time::sleep(START_PERIOD).await;
            }
            watch.sync(&assignments, &locals, &mut problems);
            assert_eq!(
                problems.sorted().len(),
                usize::from(is_reported),
                "{target} {protocol:?}"
            );
        }
    }
}
