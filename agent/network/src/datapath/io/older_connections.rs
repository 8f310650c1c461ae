//! Tells the data plane which connections a running container had when it got its first rule. Until then, the
//! data plane infers the client from the ports, so a forbidden peer's segments can pass as replies.

use std::collections::{BTreeMap, BTreeSet};

use skep_ebpf_loader::{Datapath, open_connections};
use skep_host::error_format::chain;

use crate::core::endpoint::{ConnectedEndpoint, Endpoints};
use crate::core::problems::{Affected, Problem, Problems};
use crate::error::NetworkError;
use crate::io::namespace;

#[derive(Default)]
pub struct OlderConnections {
    /// The ids of the endpoints that may have untracked connections, although their sockets have flows.
    tracked: BTreeSet<String>,
}

impl OlderConnections {
    /// Must run after the maps are written, because only then does each new connection get a flow. A failure
    /// is retried at the next call.
    pub fn sync(&mut self, datapath: &mut Datapath, locals: &Endpoints, problems: &mut Problems) {
        let is_late = |local: &ConnectedEndpoint| {
            let mut addresses = local.addresses();
            addresses.any(|address| datapath.has_untracked_connections(local.vni, address))
        };
        let late: BTreeMap<_, _> = locals.iter().filter(|(_, local)| is_late(local)).collect();
        self.tracked.retain(|id| late.contains_key(id));
        for (id, local) in late {
            if self.tracked.contains(id) {
                continue;
            }
            match track(datapath, local) {
                // The data plane never counts the connections of a container that can forward as complete.
                Ok(()) if datapath.has_untracked_connections(local.vni, local.address.into()) => {
                    self.tracked.insert(id.clone());
                }
                Ok(()) => {}
                // The container has ended.
                Err(_) if !namespace::is_mounted(&local.namespace) => {}
                Err(error) => {
                    let reason = chain(&error);
                    let text = format!(
                        "cannot apply network policy to the open connections of {}: {reason}",
                        local.address
                    );
                    problems.push(Problem::from(text).affecting([Affected::Policy]));
                }
            }
        }
    }
}

fn track(datapath: &mut Datapath, local: &ConnectedEndpoint) -> Result<(), NetworkError> {
    let connections = namespace::run_at_path(&local.namespace, open_connections)??;
    Ok(datapath.track_connections(local.vni, &Vec::from_iter(local.addresses()), &connections)?)
}
