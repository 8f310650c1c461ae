//! A stub of the node's daemon. It manages a [`SwarmStub`], and records attach and detach calls.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use skep_manager::{ControlError, Manager, UnlockKey};
use skep_model::api::dns::ZoneServerStatus;
use skep_model::docker_socket::Sockets;
use skep_model::recovery_requests::{ReconnectRequest, RestoreRequest};
use skep_model::*;
use tokio::net::TcpStream;
use tokio::sync::broadcast;

use super::swarm_stub::{NODE, SwarmStub};
use crate::daemon::{
    Addresses, ApiError, GrantedAttachment, InitRequest, JoinRequest, Member, Membership, NodeDaemon,
};

pub struct DaemonStub {
    swarm: Arc<SwarmStub>,
    membership: Mutex<Membership>,
    /// The attach and detach calls, in order.
    pub calls: Mutex<Vec<String>>,
    /// A change that is committed while the node reports its DNS status.
    pub change_during_dns_status: Mutex<Option<Change>>,
}

impl DaemonStub {
    pub fn new(swarm: &Arc<SwarmStub>) -> Arc<DaemonStub> {
        Arc::new(DaemonStub {
            swarm: Arc::clone(swarm),
            membership: Mutex::new(Membership::Inactive),
            calls: Mutex::new(Vec::new()),
            change_during_dns_status: Mutex::new(None),
        })
    }

    pub fn member() -> Member {
        Member {
            node_id: NODE.into(),
            cluster_id: "cluster1aaaaaaaaaaaaaaaaa".into(),
            address: "192.0.2.1".to_string(),
            managers: vec![(NODE.to_string(), "192.0.2.1:2377".to_string())],
        }
    }

    pub fn become_manager(&self, swarm: &Arc<SwarmStub>) {
        let manager: Manager = swarm.clone();
        self.set(Membership::Manager(Self::member(), Arc::new(manager)));
    }

    pub fn set(&self, membership: Membership) {
        *self.membership.lock() = membership;
    }

    fn record_call(&self, call: String) {
        self.calls.lock().push(call);
    }
}

/// Returns the Engine's id of a swarm network's local network in these tests.
pub fn engine_id(network_id: &str) -> String {
    format!("{:0>64}", format!("e{network_id}"))
}

#[async_trait]
impl NodeDaemon for DaemonStub {
    fn membership(&self) -> Membership {
        self.membership.lock().clone()
    }

    async fn wait_manager_change(&self, known: Option<&Arc<Manager>>) -> Option<Arc<Manager>> {
        loop {
            let now = match self.membership() {
                Membership::Manager(_, manager) => Some(manager),
                _ => None,
            };
            if now.as_ref().map(Arc::as_ptr) != known.map(Arc::as_ptr) {
                return now;
            }
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
        }
    }

    async fn init(&self, request: InitRequest) -> Result<String, ApiError> {
        self.record_call(format!("init {}", request.advertise_addr));
        self.become_manager(&self.swarm);
        Ok(NODE.to_string())
    }

    async fn join(&self, request: JoinRequest) -> Result<(), ApiError> {
        self.record_call(format!(
            "join {} {}",
            request.remote_addrs.join(","),
            request.join_token
        ));
        self.set(Membership::Worker(Self::member()));
        Ok(())
    }

    async fn leave(&self, force: bool) -> Result<(), ApiError> {
        self.record_call(format!("leave {force}"));
        // Takes long enough for a client to disconnect meanwhile.
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        self.set(Membership::Inactive);
        Ok(())
    }

    async fn unlock(&self, key: UnlockKey) -> Result<(), ApiError> {
        self.record_call(format!("unlock {}", key.text().len()));
        self.become_manager(&self.swarm);
        Ok(())
    }

    fn assignments(&self) -> Arc<Assignments> {
        let state = self.swarm.state();
        let attachments = state.attachments.values().map(|attachment| {
            Assignments::single(AttachmentAssignment {
                id: attachment.id.clone(),
                network: attachment.network.clone(),
                container_id: attachment.container_id.clone(),
                ..Default::default()
            })
        });
        Arc::new(attachments.collect())
    }

    fn local_network_ids(&self) -> Arc<BTreeMap<String, NetworkId>> {
        let state = self.swarm.state();
        let user = state.networks.values().filter(|network| !network.spec.ingress);
        Arc::new(
            user.map(|network| (engine_id(&network.id), network.id.clone()))
                .collect(),
        )
    }

    async fn attach(
        &self,
        network: &str,
        names: Vec<String>,
        links: BTreeMap<String, String>,
        wished: &Addresses,
    ) -> Result<GrantedAttachment, ApiError> {
        let id = format!("attachment{}", self.calls.lock().len());
        self.record_call(format!(
            "attach {} [{}] {}",
            network.len(),
            names.join(","),
            wished.v4
        ));
        let applied = self.swarm.commit(Change::CreateAttachment(CreateAttachment {
            sources: None,
            id: id.clone().into(),
            node_id: NODE.into(),
            network: network.to_string(),
            names,
            links,
            address: wished.v4.clone(),
            address_v6: wished.v6.clone(),
            name_servers: wished.name_servers.clone(),
        }));
        if let Some(refused) = applied.rejection {
            return Err(ControlError::Refused(refused).into());
        }
        let state = self.swarm.state();
        let network = &state.networks[network];
        Ok(GrantedAttachment {
            attachment_id: id.into(),
            addresses: Addresses {
                v4: applied
                    .address
                    .map_or_else(String::new, |address| address.ip().to_string()),
                ..Addresses::default()
            },
            network: NetworkAssignment {
                network_id: network.id.clone(),
                name: network.spec.name.clone(),
                ..NetworkAssignment::default()
            },
            engine_network_id: engine_id(&network.id),
        })
    }

    async fn confirm_attachment(
        &self,
        attachment_id: &AttachmentId,
        container_id: &str,
    ) -> Result<(), ApiError> {
        self.record_call(format!("attached {attachment_id} {container_id}"));
        self.swarm.commit(Change::UpdateAttachment(UpdateAttachment {
            id: attachment_id.clone(),
            node_id: NODE.into(),
            container_id: Some(container_id.to_string()),
            remove: false,
            ..Default::default()
        }));
        Ok(())
    }

    async fn detach(&self, attachment_id: &AttachmentId) -> Result<(), ApiError> {
        self.record_call(format!("detach {attachment_id}"));
        self.swarm.commit(Change::UpdateAttachment(UpdateAttachment {
            id: attachment_id.clone(),
            node_id: NODE.into(),
            container_id: None,
            remove: true,
            ..Default::default()
        }));
        Ok(())
    }

    fn sockets(&self) -> Sockets {
        Sockets {
            skep: "/run/skep/docker.sock".to_string(),
            engine: "/var/run/docker.sock".to_string(),
        }
    }

    async fn wait_started(&self) {}

    async fn wait_idle(&self) {}

    fn has_retained_store(&self) -> bool {
        false
    }

    async fn restore(&self, _request: RestoreRequest, _backup: Bytes) -> Result<String, ApiError> {
        Err(ApiError {
            status: 501,
            message: "this node restores no backups".to_string(),
        })
    }

    async fn reconnect(&self, _request: ReconnectRequest) -> Result<String, ApiError> {
        Err(ApiError {
            status: 501,
            message: "this node does not look for managers".to_string(),
        })
    }

    fn warnings(&self) -> Vec<String> {
        Vec::new()
    }

    async fn dial(&self, _container_id: &str, port: u16) -> Result<TcpStream, ApiError> {
        Err(ApiError {
            status: 501,
            message: format!("this node does not forward port {port}"),
        })
    }

    async fn dns_status(&self) -> Option<ZoneServerStatus> {
        let change = self.change_during_dns_status.lock().take()?;
        self.swarm.commit(change);
        None
    }

    async fn flows(&self) -> Result<broadcast::Receiver<Arc<Vec<Flow>>>, ApiError> {
        Err(ApiError {
            status: 404,
            message: "page not found".to_string(),
        })
    }
}
