//! Tells the data plane which connections a running container had accepted when it got its first rule.
//! Otherwise the data plane must infer the client from the ports, and a forbidden connection could stay open.

use std::collections::BTreeSet;

use skep_ebpf_loader::{Datapath, accepted_connections};
use skep_host::error_format::chain;

use crate::core::endpoint::{ConnectedEndpoint, Endpoints};
use crate::core::problems::{Affected, Problem, Problems};
use crate::io::namespace;

#[derive(Default)]
pub struct OlderConnections {
    /// The ids of the endpoints whose connections have flows.
    tracked: BTreeSet<String>,
}

impl OlderConnections {
    /// Must run after the maps are written, because only then does each new connection get a flow. A failure
    /// is retried at the next call.
    pub fn sync(&mut self, datapath: &Datapath, locals: &Endpoints, problems: &mut Problems) {
        let is_late = |local: &ConnectedEndpoint| datapath.is_tracked_late(local.vni, local.address.into());
        self.tracked.retain(|id| locals.get(id).is_some_and(is_late));
        for (id, local) in locals {
            if !is_late(local) || self.tracked.contains(id) {
                continue;
            }
            match track(datapath, local) {
                Ok(()) => {
                    self.tracked.insert(id.clone());
                }
                // The container has ended.
                Err(_) if !namespace::is_mounted(&local.namespace) => {}
                Err(reason) => {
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

fn track(datapath: &Datapath, local: &ConnectedEndpoint) -> Result<(), String> {
    let connections = namespace::run_at_path(&local.namespace, accepted_connections)
        .map_err(|error| chain(&error))?
        .map_err(|error| chain(&error))?;
    datapath
        .track_connections(local.vni, &Vec::from_iter(local.addresses()), &connections)
        .map_err(|error| chain(&error))
}
