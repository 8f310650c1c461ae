//! Handles Docker's calls to the network driver. Connects containers to overlay networks, sets their MTU, and
//! publishes the ports of `docker run -p` (with `host_ports/io/reservation.rs`). `core/records.rs` decides
//! whether an address is accepted.
//!
//! The calls are those of libnetwork's remote driver protocol, with local scope. A handler changes the
//! driver's records and the node's interfaces. It never calls Docker and never waits for a manager.

use std::path::Path;

use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use skep_docker::core::autostart::TIMED_OUT;
use skep_docker::core::driver_protocol::{
    CreateEndpoint, EndpointRef, Join, NetworkRef, ProgramConnectivity,
};
use tokio::time::timeout;

use crate::core::constants::{MIN_MTU_V6, RESOLVER};
use crate::core::ports::published_ports;
use crate::driver::core::records::{JoinPlan, RequestError};
use crate::driver::io::ipv6_default_route;
use crate::driver::io::state::{DataPlaneHandle, Driver, DriverError, WORK_TIMEOUT, apply};
use crate::host_ports::io::reservation::PortRequest;
use crate::io::{namespace, sysctl};
use crate::links::core::interfaces::network_mtu;
use crate::overlay::core::entries;

impl Driver {
    /// Handles one call from dockerd.
    ///
    /// # Errors
    /// When the call fails. Dockerd shows the error to its user.
    pub(super) async fn handle_call(&self, operation: &str, body: &[u8]) -> Result<Value, DriverError> {
        match operation {
            "Plugin.Activate" => return Ok(json!({ "Implements": ["NetworkDriver"] })),
            "NetworkDriver.GetCapabilities" => {
                return Ok(json!({ "Scope": "local", "ConnectivityScope": "local" }));
            }
            "NetworkDriver.CreateNetwork" => self.register_network(&parse_body(operation, body)?).await?,
            "NetworkDriver.DeleteNetwork" => {
                let request: NetworkRef = parse_body(operation, body)?;
                self.unregister_network(&request.network_id).await;
            }
            "NetworkDriver.CreateEndpoint" => {
                return self.create_endpoint(&parse_body(operation, body)?).await;
            }
            "NetworkDriver.DeleteEndpoint" => self.delete_endpoint(&parse_body(operation, body)?).await?,
            "NetworkDriver.EndpointOperInfo" => return Ok(json!({ "Value": {} })),
            "NetworkDriver.Join" => return self.join(&parse_body(operation, body)?).await,
            "NetworkDriver.Leave" => {
                let request: EndpointRef = parse_body(operation, body)?;
                self.disconnect_endpoint(&request.endpoint_id).await?;
            }
            "NetworkDriver.ProgramExternalConnectivity" => {
                self.program_ports(&parse_body(operation, body)?).await?;
            }
            "NetworkDriver.RevokeExternalConnectivity" => {
                let request: EndpointRef = parse_body(operation, body)?;
                self.revoke_ports(&request.endpoint_id).await;
            }
            // These calls matter only to drivers of global scope.
            "NetworkDriver.DiscoverNew"
            | "NetworkDriver.DiscoverDelete"
            | "NetworkDriver.AllocateNetwork"
            | "NetworkDriver.FreeNetwork" => {}
            other => return Err(DriverError::UnknownCall(other.to_string())),
        }
        Ok(json!({}))
    }

    async fn create_endpoint(&self, request: &CreateEndpoint) -> Result<Value, DriverError> {
        let plane = self.wait_for_data_plane().await?;
        let assignments = plane.desired.borrow().assignments.clone();
        let mut state = self.shared.state.lock().await;
        let mut created = state.records.create_endpoint(&assignments, request);
        // Docker may just have removed the address's container, without telling the driver.
        if matches!(created, Err(RequestError::InUse { .. })) {
            drop(state);
            self.prune().await?;
            state = self.shared.state.lock().await;
            created = state.records.create_endpoint(&assignments, request);
        }
        let created = created?;
        state.save()?;
        drop(state);
        Ok(json!(created))
    }

    async fn delete_endpoint(&self, request: &EndpointRef) -> Result<(), DriverError> {
        let mut state = self.shared.state.lock().await;
        if let Some(name) = state.records.delete_endpoint(&request.endpoint_id) {
            self.shared.links.remove(&name).await?;
        }
        state.save_after_removal();
        self.publish(&state);
        Ok(())
    }

    /// Connects a container to a network. Docker starts the container's process after this call, so the
    /// network must work by then.
    async fn join(&self, request: &Join) -> Result<Value, DriverError> {
        let plane = self.wait_for_data_plane().await?;
        let plan = self.shared.state.lock().await.records.join(request, RESOLVER)?;
        let connect = async {
            self.connect_endpoint(&plane, &request.endpoint_id, &plan).await?;
            // Wait for the container's DNS only for its first endpoint, and only if its network namespace
            // exists. Older Engines create the namespace only after `Join` has returned.
            if !plan.is_first || !namespace::is_mounted(Path::new(&request.sandbox_key)) {
                return Ok(());
            }
            let ready = timeout(WORK_TIMEOUT, self.wait_for_resolver(plan.address)).await;
            ready.map_err(|_| DriverError::NotApplied(format!("the start of its DNS {TIMED_OUT}")))?
        };
        if let Err(error) = connect.await {
            self.disconnect_endpoint(&request.endpoint_id).await?;
            return Err(error);
        }
        if plan.has_route_placeholder {
            let locals = self.connected_endpoints();
            let endpoint_id = request.endpoint_id.clone();
            tokio::spawn(ipv6_default_route::add(locals, endpoint_id));
        }
        Ok(json!(plan.response))
    }

    async fn connect_endpoint(
        &self,
        plane: &DataPlaneHandle,
        endpoint_id: &str,
        plan: &JoinPlan,
    ) -> Result<(), DriverError> {
        let assignments = plane.desired.borrow().assignments.clone();
        let networks = entries::networks(&assignments);
        let mut mtu = *plane.mtu.borrow();
        if let Some(network) = networks.get(&plan.network_id) {
            mtu = entries::container_mtu(network, mtu);
            if network.encrypted {
                wait_for_tunnel(plane).await?;
            }
        }
        let mtu = network_mtu(mtu, plan.mtu.as_deref());
        // With IPv6, raise the MTU to at least 1280, because the kernel disables IPv6 on an interface with a
        // smaller MTU. If the path between the nodes cannot carry that size, the outer packets are
        // fragmented.
        let mtu = if plan.has_v6 { mtu.max(MIN_MTU_V6) } else { mtu };
        let ifindex = self
            .shared
            .links
            .create_endpoint_veth(&plan.host_name, &plan.container_name, plan.address, mtu)
            .await?;
        let mut state = self.shared.state.lock().await;
        state.records.set_ifindex(endpoint_id, ifindex);
        state.save()?;
        self.publish(&state);
        drop(state);
        apply(&plane.apply).await
    }

    async fn disconnect_endpoint(&self, endpoint_id: &str) -> Result<(), DriverError> {
        let mut state = self.shared.state.lock().await;
        let joined = state.records.leave(endpoint_id);
        state.save_after_removal();
        self.publish(&state);
        if let Some(joined) = joined {
            let removed = self.shared.links.remove(&joined.host_name).await;
            self.restore_docker_dns(joined);
            removed?;
        }
        Ok(())
    }

    /// Handles `docker run -p` on an overlay: forwards ports of this node to the container.
    async fn program_ports(&self, request: &ProgramConnectivity) -> Result<(), DriverError> {
        let bindings = request.port_map().map_err(|source| DriverError::Body {
            operation: "port map".to_string(),
            source,
        })?;
        if bindings.is_empty() {
            return Ok(());
        }
        let plane = self.wait_for_data_plane().await?;
        let mesh = published_ports(&plane.desired.borrow().assignments);
        let snapshot = self.shared.links.snapshot().await?;
        let mut guard = self.shared.state.lock().await;
        let state = &mut *guard;
        let unknown = || RequestError::UnknownEndpoint(request.endpoint_id.clone());
        let endpoint = state
            .records
            .endpoints
            .get_mut(&request.endpoint_id)
            .ok_or_else(unknown)?;
        let joined = endpoint.joined.as_ref().ok_or_else(unknown)?;
        // Lets the node's processes reach the container's published ports at 127.0.0.1. This is safe, because
        // the firewall blocks packets from the container to the node's loopback.
        sysctl::route_localnet(&joined.host_name, true)?;
        // Docker may repeat this call. A repeated call reserves nothing, because the bindings of a running
        // container never change.
        if endpoint.ports.is_empty() {
            let previous = state.previous_ports.get(&joined.sandbox_key);
            let port_request = PortRequest {
                container: endpoint.address,
                bindings: &bindings,
                previous: previous.map_or(&[], Vec::as_slice),
                default_address: state.records.bridges.ports.host_binding,
                mesh: &mesh,
                snapshot: &snapshot,
            };
            endpoint.ports = state.ports.reserve(&port_request).await?;
        }
        state.save()?;
        self.publish(state);
        drop(guard);
        apply(&plane.apply).await
    }
}

/// Waits until the WireGuard tunnel is up. A container on an encrypted network must not start before its node
/// can encrypt.
async fn wait_for_tunnel(plane: &DataPlaneHandle) -> Result<(), DriverError> {
    let mut tunnel = plane.tunnel.clone();
    let settled = tunnel.wait_for(|tunnel| tunnel.up || tunnel.problem.is_some());
    match timeout(WORK_TIMEOUT, settled).await {
        Ok(Ok(tunnel)) if tunnel.up => Ok(()),
        Ok(Ok(tunnel)) => Err(DriverError::NotApplied(
            tunnel.problem.clone().unwrap_or_default(),
        )),
        _ => Err(DriverError::NotApplied(format!(
            "its network is encrypted, and the start of this node's WireGuard {TIMED_OUT}"
        ))),
    }
}

fn parse_body<T: DeserializeOwned>(operation: &str, body: &[u8]) -> Result<T, DriverError> {
    serde_json::from_slice(body).map_err(|source| DriverError::Body {
        operation: operation.to_string(),
        source,
    })
}
