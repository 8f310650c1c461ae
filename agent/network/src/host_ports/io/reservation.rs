//! Binds the ports that containers on overlays publish on this node, so that a port has only one owner. The
//! firewall forwards most clients before they reach these sockets. `proxy.rs` serves the others.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use skep_docker::core::driver_protocol::PortBinding;
use skep_ebpf_loader::Protocol;
use socket2::{Domain, Socket, Type};
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use crate::core::constants::{DNS_PORT, RESOLVER, STUB_RESOLVER};
use crate::core::ports::{Port, PortRecord, protocol_name};
use crate::host_ports::core::bindings::candidates;
use crate::host_ports::io::proxy::Proxy;
use crate::io::port_owner::PortOwners;
use crate::links::core::interfaces::Snapshot;

const BACKLOG: i32 = 1024;
/// The interval between attempts to bind a port that was just released. Such a port stays bound until its
/// proxy has stopped, and until newly forked child processes have called `exec`.
const RELEASE_POLL_INTERVAL: Duration = Duration::from_millis(25);
const RELEASE_ATTEMPTS: u32 = 40;

#[derive(Debug, thiserror::Error)]
#[error("port {port} of this node cannot be published: {reason}")]
pub struct PortError {
    port: u16,
    reason: String,
}

/// The proxies whose sockets hold one host port, by their address. Dropping the reservation releases the port.
type Reservation = BTreeMap<IpAddr, AbortOnDropHandle<()>>;

#[derive(Debug)]
pub struct HostPorts {
    proxy: Proxy,
    reserved: BTreeMap<PortRecord, Reservation>,
    /// The processes that keep [`Self::restore`] from binding ports.
    owners: PortOwners,
}

/// The ports that a container requests, and the ports that it must avoid.
pub struct PortRequest<'a> {
    pub container: Ipv4Addr,
    pub bindings: &'a [PortBinding],
    pub previous: &'a [PortRecord],
    /// The address of the bindings that name none. `None` stands for all addresses.
    pub default_address: Option<IpAddr>,
    pub mesh: &'a BTreeSet<Port>,
    pub snapshot: &'a Snapshot,
}

impl HostPorts {
    pub fn new(proxy: Proxy) -> Self {
        Self {
            proxy,
            reserved: BTreeMap::new(),
            owners: PortOwners::default(),
        }
    }

    /// Reserves a port for each binding.
    ///
    /// # Errors
    /// When a binding has no free port. Nothing is reserved then.
    pub async fn reserve(&mut self, request: &PortRequest<'_>) -> Result<Vec<PortRecord>, PortError> {
        let mut taken: Vec<PortRecord> = self.reserved.keys().copied().collect();
        let mut new = BTreeMap::new();
        for binding in request.bindings {
            let reserved = self.first_free(request, binding, &taken).await;
            let reserved = reserved.map_err(|reason| PortError {
                port: binding.host_port,
                reason,
            })?;
            taken.extend(reserved.keys());
            new.extend(reserved);
        }
        let records = new.keys().copied().collect();
        self.reserved.extend(new);
        Ok(records)
    }

    async fn first_free(
        &self,
        request: &PortRequest<'_>,
        binding: &PortBinding,
        taken: &[PortRecord],
    ) -> Result<BTreeMap<PortRecord, Reservation>, String> {
        let is_fixed = binding.host_port != 0 && binding.host_port_end <= binding.host_port;
        for records in candidates(binding, request.previous, request.default_address)? {
            match records
                .iter()
                .find_map(|record| record.conflict(request.mesh, taken))
            {
                Some(reason) if is_fixed => return Err(reason.to_string()),
                Some(_) => continue,
                None => {}
            }
            let should_wait = is_fixed || records.iter().any(|record| request.previous.contains(record));
            let retries = if should_wait { RELEASE_ATTEMPTS } else { 0 };
            match self.bind_all(request, &records, retries).await {
                Ok(reserved) => return Ok(reserved),
                Err((_, error)) if !is_fixed && error.kind() == ErrorKind::AddrInUse => {}
                Err((record, error)) => {
                    return Err(describe_bind_error(&record, &error, &mut PortOwners::default()));
                }
            }
        }
        Err("all ports of the range are in use".to_string())
    }

    async fn bind_all(
        &self,
        request: &PortRequest<'_>,
        records: &[PortRecord],
        mut retries: u32,
    ) -> Result<BTreeMap<PortRecord, Reservation>, (PortRecord, io::Error)> {
        let mut reserved = BTreeMap::new();
        for record in records {
            let reservation = loop {
                match self.bind(record, request.container, request.snapshot) {
                    Ok(reservation) => break Some(reservation),
                    // Skip the IPv6 socket if the kernel has no IPv6 and the user did not explicitly request
                    // an IPv6 address.
                    Err(error) if records.len() > 1 && error.raw_os_error() == Some(libc::EAFNOSUPPORT) => {
                        break None;
                    }
                    Err(error) if retries > 0 && error.kind() == ErrorKind::AddrInUse => retries -= 1,
                    Err(error) => return Err((*record, error)),
                }
                sleep(RELEASE_POLL_INTERVAL).await;
            };
            reserved.extend(reservation.map(|reservation| (*record, reservation)));
        }
        Ok(reserved)
    }

    /// Releases all ports except `used`, which lists each port with its container's address.
    pub fn release_unused(&mut self, used: impl Iterator<Item = (Ipv4Addr, PortRecord)>) {
        let used: BTreeSet<PortRecord> = used.map(|(_, record)| record).collect();
        self.reserved.retain(|record, _| used.contains(record));
    }

    /// Binds the ports of containers that outlived the previous agent, and port 53 on the host's new addresses.
    /// Returns a message for each port that cannot be bound.
    pub fn restore(
        &mut self,
        used: impl Iterator<Item = (Ipv4Addr, PortRecord)>,
        snapshot: &Snapshot,
    ) -> Vec<String> {
        let mut conflicts = Vec::new();
        for (container, record) in used {
            let mut previous = self.reserved.remove(&record).unwrap_or_default();
            let (mut reservation, mut failure) = (Reservation::new(), None);
            for address in addresses(&record, snapshot) {
                match previous
                    .remove(&address)
                    .map_or_else(|| self.serve(&record, container, address), Ok)
                {
                    Ok(proxy) => reservation.extend([(address, proxy)]),
                    Err(error) => failure = Some(error),
                }
            }
            if !reservation.is_empty() {
                self.reserved.insert(record, reservation);
            }
            conflicts.extend(failure.map(|error| {
                format!(
                    "the container at {container} publishes port {}, but cannot reserve it: {}",
                    record.port(),
                    describe_bind_error(&record, &error, &mut self.owners)
                )
            }));
        }
        conflicts
    }

    fn bind(&self, record: &PortRecord, container: Ipv4Addr, snapshot: &Snapshot) -> io::Result<Reservation> {
        let serve = |address| Ok((address, self.serve(record, container, address)?));
        addresses(record, snapshot).into_iter().map(serve).collect()
    }

    fn serve(
        &self,
        record: &PortRecord,
        container: Ipv4Addr,
        address: IpAddr,
    ) -> io::Result<AbortOnDropHandle<()>> {
        let port = record.port();
        let address = SocketAddr::new(address, port.number);
        let bind = || bind(address, port.protocol);
        self.proxy
            .spawn(port.protocol, address, bind, container, record.container_port)
    }

    /// See [`Proxy::hand_over`].
    pub async fn hand_over(&self) {
        self.proxy.hand_over().await;
    }
}

/// Returns the addresses to bind for this record. Port 53 is bound on each IPv4 address separately, because
/// the wildcard address would conflict with the node's own resolver.
fn addresses(record: &PortRecord, snapshot: &Snapshot) -> BTreeSet<IpAddr> {
    if record.host_port != DNS_PORT || record.host_ip != Ipv4Addr::UNSPECIFIED {
        return BTreeSet::from([record.host_ip]);
    }
    let addresses = snapshot
        .links
        .iter()
        .flat_map(|link| link.addresses.iter().copied());
    let addresses = addresses.filter(|address| address.is_ipv4() && *address != RESOLVER);
    // Add the address of systemd-resolved's stub explicitly, because no interface lists it.
    addresses.chain([STUB_RESOLVER.into()]).collect()
}

fn bind(address: SocketAddr, protocol: Protocol) -> io::Result<Socket> {
    let is_tcp = protocol == Protocol::Tcp;
    let kind = if is_tcp { Type::STREAM } else { Type::DGRAM };
    let socket = Socket::new(Domain::for_address(address), kind.nonblocking(), None)?;
    if address.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    // Set SO_REUSEADDR, so that the previous owner's connections in TIME_WAIT do not block the bind.
    socket.set_reuse_address(is_tcp)?;
    socket.bind(&address.into())?;
    if is_tcp {
        socket.listen(BACKLOG)?;
    }
    Ok(socket)
}

/// Formats a bind error in Docker's wording. The text "address already in use" must start in lower case. With
/// a capital A, the task reconciler would take it for an IP address conflict, and retry silently.
fn describe_bind_error(record: &PortRecord, error: &io::Error, owners: &mut PortOwners) -> String {
    let address = SocketAddr::new(record.host_ip, record.host_port);
    let protocol = protocol_name(record.port().protocol);
    if error.kind() != ErrorKind::AddrInUse {
        return format!("bind {protocol} {address}: {error}");
    }
    let owner = owners.find(record.host_ip, record.host_port, protocol);
    let owner = owner
        .map(|(name, pid)| format!(" by {name} (pid {pid})"))
        .unwrap_or_default();
    format!("bind {protocol} {address}: address already in use{owner}")
}
