//! Runs the DNS server for clients outside the swarm, but only while the swarm has zones. Chooses the
//! addresses on which the server listens, and reports unusable addresses in `skep status`.
//! `core/zones.rs` defines the names, and the server is in the crate `dns`.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use skep_dns::ExternalServer;
use skep_dns::external_server::{BindError, try_ports};
use skep_host::error_format::chain;
use skep_model::Assignments;
use skep_model::api::dns::ZoneServerStatus;
use skep_routing::feed::{ExposedService, Feed};
use skep_routing::table::{State, Table};
use tokio::sync::watch;
use tokio::task::block_in_place;

use crate::core::problems::Problems;
use crate::dns::core::rate_limit::script;
use crate::dns::core::zones::{ZoneInputs, shared_addresses, zones};
use crate::dns::io::certificates::Certificates;
use crate::inputs::TlsIdentity;
use crate::io::nft_table::NftTable;
use crate::io::port_owner::PortOwners;
use crate::io::tool_error::ToolError;
use crate::peers::core::health::NodeHealth;

#[derive(Debug, thiserror::Error)]
pub enum ZoneServerError {
    #[error("DNS questions from outside cannot be limited: {0}")]
    RateLimits(#[from] Arc<ToolError>),
    #[error("the DNS server does not start: {0}")]
    Start(#[source] anyhow::Error),
}

pub struct ZoneServer {
    identity: watch::Receiver<TlsIdentity>,
    certificates: Arc<Certificates>,
    server: Option<ExternalServer>,
    /// The addresses on which the server listens, or would listen if there were a zone.
    addresses: BTreeSet<IpAddr>,
    /// The gateway's routing table. It is cached so that unchanged labels are not parsed again.
    routes: Option<Table>,
    rate_limits: NftTable,
    /// The processes that keep the server from binding its ports.
    port_owners: PortOwners,
}

impl ZoneServer {
    /// See [`NftTable::new`] for `nft_ended`.
    pub fn new(identity: watch::Receiver<TlsIdentity>, nft_ended: watch::Sender<()>) -> ZoneServer {
        ZoneServer {
            identity,
            certificates: Arc::default(),
            server: None,
            addresses: BTreeSet::new(),
            routes: None,
            rate_limits: NftTable::new("replace table skep_dns", nft_ended),
            port_owners: PortOwners::default(),
        }
    }

    /// Records that another program removed the rate limit rules, so that the next update installs them
    /// again.
    pub fn invalidate_rate_limits(&mut self) {
        self.rate_limits.invalidate();
    }

    /// Brings the server up to date after any change. Returns `false` while the rate limits are loading.
    ///
    /// # Errors
    /// Fails if the rate limits cannot be changed, or the server does not start.
    pub async fn sync(
        &mut self,
        assignments: &Assignments,
        health: &NodeHealth,
        local_addresses: &[IpAddr],
        problems: &mut Problems,
    ) -> Result<bool, ZoneServerError> {
        self.addresses = local_addresses
            .iter()
            .copied()
            .chain(shared_addresses(assignments))
            .collect();
        if assignments.zones.is_empty() {
            self.stop();
            return self.apply_rate_limits(&BTreeSet::new()).await;
        }
        // The DNS server must not run if the firewall's rate limits could not be installed.
        let is_limited = self.apply_rate_limits(&self.addresses.clone()).await;
        if !is_limited.inspect_err(|_| self.stop())? {
            return Ok(false);
        }
        problems.extend(
            self.certificates
                .sync(&self.identity.borrow_and_update(), assignments),
        );
        if self.server.is_none() {
            let started = self
                .certificates
                .config()
                .and_then(|tls| Ok(ExternalServer::start(tls)?));
            self.server = Some(started.map_err(ZoneServerError::Start)?);
        }
        let hosts = self.hosts(assignments);
        if let Some(server) = &self.server {
            let inputs = ZoneInputs {
                assignments,
                alive: &health.alive,
                silent: &health.silent,
                self_index: health.self_index,
                local_addresses,
                hosts: &hosts,
            };
            server.update(self.addresses.clone(), zones(&inputs));
            problems.extend(bind_errors(
                server.status().borrow().bind_errors.iter().map(Arc::as_ref),
                &mut self.port_owners,
            ));
        }
        Ok(true)
    }

    async fn apply_rate_limits(&mut self, addresses: &BTreeSet<IpAddr>) -> Result<bool, ZoneServerError> {
        Ok(self.rate_limits.sync(script(addresses)).await?)
    }

    /// Returns the addresses that the DNS server listens on, and a message for each port that cannot be
    /// bound. If no server runs, this function tries to bind the ports as a test.
    pub fn listeners(&self) -> ZoneServerStatus {
        let mut owners = PortOwners::default();
        match &self.server {
            Some(server) => {
                let status = server.status().borrow().clone();
                ZoneServerStatus {
                    addresses: status.addresses.into_iter().collect(),
                    errors: bind_errors(status.bind_errors.iter().map(Arc::as_ref), &mut owners),
                }
            }
            None => ZoneServerStatus {
                addresses: Vec::new(),
                errors: bind_errors(try_ports(&self.addresses).iter(), &mut owners),
            },
        }
    }

    fn stop(&mut self) {
        self.routes = None;
        if let Some(server) = self.server.take() {
            block_in_place(|| drop(server));
        }
    }

    /// The host names that the gateway's routers serve.
    fn hosts(&mut self, assignments: &Assignments) -> BTreeSet<String> {
        let Some(gateway) = assignments.named.values().find(|named| named.is_gateway) else {
            self.routes = None;
            return BTreeSet::new();
        };
        let others = assignments
            .named
            .values()
            .filter(|named| !named.is_gateway && !named.labels.is_empty());
        let services = others.map(|named| ExposedService {
            id: named.service_id.to_string(),
            name: named.names.first().cloned().unwrap_or_default(),
            labels: named.labels.clone(),
            ..ExposedService::default()
        });
        let feed = Feed {
            settings: gateway.labels.clone(),
            services: services.collect(),
            ..Feed::default()
        };
        let table = Table::new(&feed, self.routes.as_ref());
        let served = table
            .router_statuses()
            .iter()
            .filter(|listed| !matches!(listed.state, State::NotServed(_)));
        let names = served.filter_map(|listed| Some(listed.spec.rule.as_ref().ok()?.names()));
        let hosts = names
            .flatten()
            .filter(|name| !name.contains('*'))
            .cloned()
            .collect();
        self.routes = Some(table);
        hosts
    }
}

/// Returns a message for each port that cannot be bound. The message names the process that uses the port.
fn bind_errors<'a>(busy: impl Iterator<Item = &'a BindError>, owners: &mut PortOwners) -> Vec<String> {
    let describe = |busy: &BindError| {
        let BindError {
            address,
            port,
            transport,
            source,
        } = busy;
        let endpoint = format!("port {port}/{transport} of {address}");
        if source.kind() != std::io::ErrorKind::AddrInUse {
            return format!("DNS cannot listen on {endpoint}: {}", chain(source));
        }
        let owner = match owners.find(*address, *port, transport) {
            // A port that the agent itself has bound is reserved for a published service.
            Some((_, pid)) if pid == std::process::id() => "a service that publishes it".to_string(),
            Some((name, pid)) => format!("{name} (pid {pid})"),
            None => "a service that publishes it, or by a process that could not be found".to_string(),
        };
        format!("DNS cannot listen on {endpoint}: it is taken by {owner}")
    };
    busy.map(describe).collect()
}
