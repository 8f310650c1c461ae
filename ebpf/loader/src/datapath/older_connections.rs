//! Adds flows for the connections that a container had before network policy applied to it.
//! `core/open_connections.rs` computes the flows.

use std::net::{IpAddr, SocketAddr};

use skep_ebpf_common::{EndpointFlags, EndpointKey, WorkloadFlags};

use super::{Datapath, DatapathError, FlowTables};
use crate::core::link_local::link_local_address;
use crate::core::map_contents::endpoint_key;
use crate::core::open_connections::{OpenConnection, flow};
use crate::io::raw_map::AddOutcome;

impl Datapath {
    /// Whether policy applies to the endpoint, and its container may have connections without a flow.
    pub fn has_untracked_connections(&self, vni: u32, ip: IpAddr) -> bool {
        let key = endpoint_key(vni, ip);
        let workload = self.maps.contents.workloads.actual.get(&key);
        self.has_flag(&key, EndpointFlags::POLICY)
            && workload.is_some_and(|workload| workload.has(WorkloadFlags::UNTRACKED_TCP))
    }

    /// Adds flows for a container's `connections` with other endpoints of the network. `own` are the
    /// container's addresses there. The rules decide at each connection's next packet. Existing flows stay
    /// unchanged.
    ///
    /// From then on, a segment without a flow does not pass as a reply. A container that can forward packets
    /// is exempt, because its sockets do not show all its connections.
    ///
    /// # Errors
    /// When a map cannot be read or written.
    pub fn track_connections(
        &mut self,
        vni: u32,
        own: &[IpAddr],
        connections: &[OpenConnection],
    ) -> Result<(), DatapathError> {
        let link_local = own.iter().filter_map(|ip| match ip {
            IpAddr::V4(v4) => Some(IpAddr::V6(link_local_address(*v4))),
            IpAddr::V6(_) => None,
        });
        let own = Vec::from_iter(own.iter().copied().chain(link_local));
        let tables = self.flow_tables()?;
        let now_s = Self::now()?.as_secs() as u32;
        let workloads = &self.maps.contents.workloads.actual;
        let is_endpoint = |end: SocketAddr| workloads.contains_key(&endpoint_key(vni, end.ip()));
        for connection in connections {
            let connection = match own.contains(&connection.client.ip()) {
                true => self.translate(&tables, vni, *connection)?,
                false if own.contains(&connection.server.ip()) => *connection,
                false => continue,
            };
            if !is_endpoint(connection.client) || !is_endpoint(connection.server) {
                continue;
            }
            let (key, value) = flow(vni, &connection, now_s);
            if tables.get(&key)?.is_none() && tables.established.add(&key, &value)? == AddOutcome::Full {
                tables.container_overflow().add(&key, &value)?;
            }
        }
        for key in own.iter().map(|ip| endpoint_key(vni, *ip)) {
            if self.has_flag(&key, EndpointFlags::LEAF)
                && let Some(mut workload) = self.maps.contents.workloads.actual.get(&key).copied()
            {
                workload.flags.remove(WorkloadFlags::UNTRACKED_TCP);
                self.maps.contents.workloads.write(key, workload)?;
            }
        }
        Ok(())
    }

    /// Replaces the VIP in a local client's connection by the task's address.
    fn translate(
        &self,
        tables: &FlowTables,
        vni: u32,
        connection: OpenConnection,
    ) -> Result<OpenConnection, DatapathError> {
        let dialed = endpoint_key(vni, connection.server.ip());
        let task = self.maps.contents.endpoints.actual.get(&dialed);
        let vip = task.map(|task| task.vip).filter(|vip| !vip.is_none());
        for key in connection.vip_keys(vni, vip.unwrap_or(dialed.address)) {
            let flow = tables.get(&key)?;
            if let Some(translated) = flow.and_then(|flow| connection.translated(&key, &flow)) {
                return Ok(translated);
            }
        }
        Ok(connection)
    }

    fn has_flag(&self, key: &EndpointKey, flag: EndpointFlags) -> bool {
        let endpoint = self.maps.contents.endpoints.actual.get(key);
        endpoint.is_some_and(|endpoint| endpoint.flags.contains(flag))
    }
}
