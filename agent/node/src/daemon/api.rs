//! Reports this node's swarm state for `docker info`, and passes the Docker API's other requests to the files
//! in `daemon/`. Also routes the `/skep/` requests that only the node can answer.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use serde::Serialize;
use skep_api::{
    Addresses, ApiError, GrantedAttachment, HostPort, InitRequest, JoinRequest, Member, Membership,
    NodeDaemon, Route, page_not_found,
};
use skep_common::blocking::in_place;
use skep_common::chain;
use skep_manager::state_dir::list_retained;
use skep_manager::{Manager, UnlockKey};
use skep_model::api::dns::ZoneServerStatus;
use skep_model::api::finding::Finding;
use skep_model::api::ingress::{AddressUse, Confirmed, FloatingIpStatusList};
use skep_model::api::net::{PathInfo, RekeyResponse};
use skep_model::api::setting::ConfigResponse;
use skep_model::api::status::Status;
use skep_model::api::volumes::InventoryResponse;
use skep_model::docker_socket::Sockets;
use skep_model::recovery_requests::{ReconnectRequest, RestoreRequest};
use skep_model::{
    Address, Assignments, AttachmentId, Flow, FlowHistory, InvalidValue, Nanos, NetworkId, NodeUsageStats,
    VolumeMarker, VolumeSource, invalid,
};
use skep_monitoring::stats::measure;
use skep_network::core::ports::{PortRecord, protocol_name};
use skep_volume::api::handler as volume_api;
use skep_volume::identity::removal;
use skep_volume::local::data_dirs::Store;
use skep_volume::local::inventory;
use tokio::net::TcpStream;
use tokio::sync::{broadcast, watch};

use super::{
    Daemon, State, address_probe, applied_index_report, errors, forward_to_task, managers, network_attach,
    resume_after_restart, status_endpoints, warnings,
};
use crate::core::self_report::SelfReport;
use crate::state::MemberChannels;

impl Daemon {
    pub(super) fn volume_store(&self) -> Store {
        Store {
            engine: self.context.engine.clone(),
            state_dir: self.context.state_dir.clone(),
        }
    }
}

#[async_trait]
impl NodeDaemon for Daemon {
    fn membership(&self) -> Membership {
        match &*self.state.borrow() {
            State::Starting | State::Pending => Membership::Pending { error: String::new() },
            State::Inactive => Membership::Inactive,
            State::Leaving(error) => Membership::Pending { error: error.clone() },
            State::Locked(node_id) => Membership::Locked {
                node_id: node_id.clone(),
            },
            State::Broken(error, _) => Membership::Broken { error: error.clone() },
            State::Member(channels) => match channels.manager() {
                Some(manager) => Membership::Manager(node_info(channels), manager),
                None => match &*channels.role_status.borrow() {
                    role if role.is_starting => Membership::Pending {
                        error: role.error.clone(),
                    },
                    _ => Membership::Worker(node_info(channels)),
                },
            },
        }
    }

    async fn wait_started(&self) {
        self.wait_for_manager().await;
    }

    async fn wait_idle(&self) {
        drop(self.lock_member().await);
    }

    async fn wait_manager_change(&self, current: Option<&Arc<Manager>>) -> Option<Arc<Manager>> {
        let mut state = self.state.subscribe();
        loop {
            let mut managers = match &*state.borrow_and_update() {
                State::Member(channels) => channels.manager.subscribe(),
                _ => watch::Sender::new(None).subscribe(),
            };
            let is_other = |candidate: &Option<Arc<Manager>>| {
                candidate.as_ref().map(Arc::as_ptr) != current.map(Arc::as_ptr)
            };
            let other = async {
                let candidate = managers.wait_for(is_other).await;
                candidate.ok().map(|candidate| candidate.clone())
            };
            tokio::select! {
                // While the node is in no swarm, `managers` is closed and `other` yields `None`, which
                // disables this branch. Only a change of the membership state then ends the wait.
                Some(manager) = other => return manager,
                Ok(()) = state.changed() => {}
                else => std::future::pending().await,
            }
        }
    }

    fn has_retained_store(&self) -> bool {
        !in_place(|| list_retained(&self.context.state_dir)).is_empty()
    }

    async fn init(&self, request: InitRequest) -> Result<String, ApiError> {
        let slot = self.lock_member().await;
        self.refuse_if_broken()?;
        if request.force_new_cluster && slot.is_some() {
            return self.force_new_cluster(request, slot).await;
        }
        self.init_swarm(request, slot).await
    }

    async fn join(&self, request: JoinRequest) -> Result<(), ApiError> {
        self.refuse_if_broken()?;
        self.join_swarm(request).await
    }

    async fn leave(&self, force: bool) -> Result<(), ApiError> {
        self.leave_swarm(force).await
    }

    async fn unlock(&self, key: UnlockKey) -> Result<(), ApiError> {
        resume_after_restart::unlock(self, key).await
    }

    async fn restore(&self, request: RestoreRequest, backup: Bytes) -> Result<String, ApiError> {
        self.restore_swarm(request, backup).await
    }

    async fn reconnect(&self, request: ReconnectRequest) -> Result<String, ApiError> {
        self.reconnect_to(request).await
    }

    fn warnings(&self) -> Vec<String> {
        let findings = self
            .channels()
            .map(|channels| warnings::findings(&channels, warnings::Outbound::Include))
            .unwrap_or_default();
        findings.iter().map(Finding::to_line).collect()
    }

    fn assignments(&self) -> Arc<Assignments> {
        self.channels()
            .map(|channels| channels.desired.borrow().assignments.clone())
            .unwrap_or_default()
    }

    fn host_ports(&self) -> BTreeMap<String, Vec<HostPort>> {
        let port = |record: &PortRecord| HostPort {
            protocol: protocol_name(record.port().protocol),
            host: (record.host_ip, record.host_port).into(),
            container_port: record.container_port,
        };
        let locals = self.context.driver.connected_endpoints().borrow().clone();
        locals
            .iter()
            .map(|(id, local)| (id.clone(), local.ports.iter().map(port).collect()))
            .collect()
    }

    fn local_network_ids(&self) -> Arc<BTreeMap<String, NetworkId>> {
        // Query the network driver, which knows the local networks even before the overlay network is up.
        let ids = self
            .channels()
            .map(|_| self.context.driver.local_networks().borrow().clone());
        ids.unwrap_or_default()
    }

    async fn attach(
        &self,
        network: &str,
        names: Vec<String>,
        links: BTreeMap<String, String>,
        requested: &Addresses,
    ) -> Result<GrantedAttachment, ApiError> {
        network_attach::attach(&self.member_channels()?, network, names, links, requested).await
    }

    async fn confirm_attachment(
        &self,
        attachment_id: &AttachmentId,
        container_id: &str,
    ) -> Result<(), ApiError> {
        network_attach::confirm_attachment(&self.member_channels()?, attachment_id, container_id).await
    }

    async fn detach(&self, attachment_id: &AttachmentId) -> Result<(), ApiError> {
        network_attach::detach(&self.member_channels()?, attachment_id).await
    }

    async fn dial(&self, container_id: &str, port: u16) -> Result<TcpStream, ApiError> {
        forward_to_task::dial(&self.context.engine, &self.member_channels()?, container_id, port).await
    }

    fn check_route_label(&self, key: &str) -> Result<(), InvalidValue> {
        skep_routing::known_labels::check_skep_label(key).map_err(|error| invalid!("{error}"))
    }

    fn sockets(&self) -> Sockets {
        self.context.sockets()
    }

    async fn status(&self) -> Status {
        status_endpoints::status(self).await
    }

    fn floating_ips(&self) -> FloatingIpStatusList {
        status_endpoints::floating_ips(self)
    }

    fn routes(&self) -> BTreeMap<String, Vec<Route>> {
        let state = self.manager().map(|manager| manager.state().borrow().clone());
        state.map_or_default(|state| skep_dashboard::routes(&state))
    }

    async fn probe_address(&self, address: Address, interface: &str) -> Result<AddressUse, ApiError> {
        address_probe::run(self, address, interface).await
    }

    async fn measure(&self) -> Option<NodeUsageStats> {
        let node = self.channels().map(|channels| channels.node_context());
        Some(measure(&self.context.host_context(), node.as_ref()).await)
    }

    async fn dns_status(&self) -> Option<ZoneServerStatus> {
        self.network()?.zone_listeners().await.ok()
    }

    async fn inventory(&self, names: &str) -> Option<InventoryResponse> {
        Some(inventory::respond(&self.volume_store(), names).await)
    }

    async fn volume_marker(&self, name: &str) -> Option<VolumeMarker> {
        self.channels()?;
        removal::marker_of(&self.volume_store(), name).await
    }

    async fn report_removed_volume(&self, marker: VolumeMarker) -> Result<(), ApiError> {
        let Some(channels) = self.channels() else {
            return Ok(());
        };
        let desired = channels.desired.borrow().clone();
        // The managers delete the record of a volume without a backup and a standby by themselves.
        let assignment = desired.assignments.volumes.get(&marker.name);
        let may_return = assignment.is_some_and(|assignment| assignment.source() != VolumeSource::Adopt);
        if !may_return && !desired.complete {
            return Ok(());
        }
        match removal::report(&channels.client, marker).await {
            Err(error) if may_return => return Err(errors::error(503, error.text)),
            Err(error) => tracing::debug!(error = %chain(&error), "cannot report the removal of a volume"),
            Ok(()) => {}
        }
        Ok(())
    }

    async fn filter_service_volumes(&self, names: &[String]) -> Result<Vec<String>, ApiError> {
        let channels = self.channels();
        let channels =
            channels.ok_or_else(|| errors::error(503, "this node's swarm is locked, or has not started"))?;
        let named = channels.client.filter_service_volumes(names).await;
        named.map_err(|error| errors::error(503, chain(&error)))
    }

    async fn flows(&self) -> Result<broadcast::Receiver<Arc<Vec<Flow>>>, ApiError> {
        status_endpoints::subscribe_flows(self).await
    }

    async fn flow_history(&self, age: Nanos) -> Result<FlowHistory, ApiError> {
        status_endpoints::flow_history(self, age).await
    }

    async fn paths(&self, with_test: bool) -> Result<Vec<PathInfo>, ApiError> {
        status_endpoints::paths(self, with_test).await
    }

    async fn respond(&self, method: &str, path: &[&str]) -> Result<Vec<u8>, ApiError> {
        match (method, path) {
            ("GET", ["findings"]) => encode(status_endpoints::agent_report(self).await),
            ("GET", ["progress"]) => encode(match self.channels() {
                Some(channels) => Some(applied_index_report::report(&channels).await),
                None => None,
            }),
            ("GET", ["net", "drops"]) => encode(status_endpoints::drops(self).await),
            ("GET", ["net", "flow-tables"]) => encode(status_endpoints::flows(self).await),
            ("GET", ["net", "tunnel"]) => encode(status_endpoints::tunnel(self)),
            ("GET", ["alert"]) => encode(status_endpoints::alerts(self).await),
            ("GET", ["gateway", "certificates"]) => encode(status_endpoints::gateway_certificates(self)),
            ("GET", ["gateway", "stats"]) => encode(status_endpoints::gateway_stats(self)),
            ("GET", ["metrics"]) => encode(status_endpoints::metrics(self)),
            ("GET", ["ui"]) => encode(status_endpoints::ui(self).await),
            ("GET", ["config"]) => encode(ConfigResponse {
                settings: self.context.settings.to_vec(),
            }),
            ("POST", ["net", "rekey"]) => encode(RekeyResponse {
                started: status_endpoints::rekey(self).await?,
            }),
            ("POST", ["ingress", "confirm", option @ ..]) => encode(Confirmed {
                ports: status_endpoints::confirm_closures(self, option == ["bypass-input"]).await?,
            }),
            ("POST", ["alert", "test"]) => encode(status_endpoints::test_alert(self).await?),
            ("POST", ["ui", "link", duration, access @ ..]) => {
                encode(status_endpoints::ui_link(self, duration, access == ["change"]).await?)
            }
            _ => Err(page_not_found()),
        }
    }

    fn notify_docker_stop(&self) {
        if let Some(channels) = self.channels() {
            channels.reporter().update(SelfReport::record_docker_stop);
        }
    }

    async fn backups(&self, request: Bytes) -> Result<Vec<u8>, ApiError> {
        let channels = self.member_channels()?;
        let manager = channels
            .manager()
            .ok_or_else(|| errors::error(503, status_endpoints::NO_MANAGER))?;
        let response = volume_api::handle_request(&manager, &channels.node_id, &request).await;
        response.map_err(|error| errors::error(409, format!("{error:#}")))
    }
}

fn encode(response: impl Serialize) -> Result<Vec<u8>, ApiError> {
    serde_json::to_vec(&response)
        .map_err(|error| errors::error(500, format!("encoding the response: {error}")))
}

fn node_info(channels: &MemberChannels) -> Member {
    Member {
        node_id: channels.node_id.clone(),
        cluster_id: channels.cluster_id.clone(),
        address: channels.address.clone(),
        managers: managers(channels),
    }
}
