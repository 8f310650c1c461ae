//! Adds flows for the connections that a container accepted before network policy applied to it.
//! `core/accepted_connections.rs` computes the flows.

use std::net::{IpAddr, SocketAddr};

use skep_ebpf_common::Workload;

use super::{Datapath, DatapathError};
use crate::core::accepted_connections::{AcceptedConnection, flow};
use crate::core::map_contents::endpoint_key;
use crate::io::raw_map::AddOutcome;

impl Datapath {
    /// Whether the endpoint's container was already running when policy began to apply to it.
    pub fn is_tracked_late(&self, vni: u32, ip: IpAddr) -> bool {
        let workload = self.maps.contents.workloads.actual.get(&endpoint_key(vni, ip));
        workload.is_some_and(|workload| workload.has(Workload::TRACKED_LATE))
    }

    /// Adds flows for those `connections` that lead from an endpoint of the network to one of `servers`. The
    /// rules decide at their next packet. Existing flows stay unchanged.
    ///
    /// # Errors
    /// When a flow table cannot be written.
    pub fn track_connections(
        &self,
        vni: u32,
        servers: &[IpAddr],
        connections: &[AcceptedConnection],
    ) -> Result<(), DatapathError> {
        let tables = self.flow_tables()?;
        let now_s = Self::now()?.as_secs() as u32;
        let workloads = &self.maps.contents.workloads.actual;
        let is_endpoint = |end: SocketAddr| workloads.contains_key(&endpoint_key(vni, end.ip()));
        for connection in connections {
            if !servers.contains(&connection.server.ip()) || !is_endpoint(connection.client) {
                continue;
            }
            let (key, value) = flow(vni, connection, now_s);
            let half_open = tables.half_open.table_for(&key);
            if half_open.get(&key)?.is_none() && tables.established.add(&key, &value)? == AddOutcome::Full {
                half_open.add(&key, &value)?;
            }
        }
        Ok(())
    }
}
