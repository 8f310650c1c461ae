//! The rtnetlink connection: lists and watches interfaces, addresses and routes, and makes single changes.
//! Each feature adds the methods for its own interfaces and routes to [`Links`], in its own folder.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use futures_util::TryStreamExt;
use ipnet::IpNet;
use netlink_packet_route::AddressFamily;
use netlink_packet_route::address::AddressMessage;
use netlink_packet_route::link::LinkMessage;
use netlink_packet_route::route::{RouteMessage, RouteProtocol, RouteScope};
use nix::sys::socket::{MsgFlags, SockProtocol, recv};
use rtnetlink::{Handle, MulticastGroup, NeighbourMessageBuilder, RouteMessageBuilder, new_connection};
use skep_host::error_format::chain;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::{Mutex, watch};
use tokio::time::sleep;

use crate::core::constants::ROUTE_PROTOCOL;
use crate::io::async_fd::subscribe_netlink;
use crate::links::core::interfaces::{Link, Snapshot};
use crate::links::io::dump::{dump, routes};
pub use crate::links::io::netlink_errors::{LinkError, netlink_error};
pub(crate) use crate::links::io::netlink_errors::{errno, unless_gone};
use crate::links::io::parse::{
    is_bridge, is_floating_ip, read_hops, read_link, read_route, read_route_v6, read_subnet,
};

/// The pause after a failure to receive rtnetlink events.
const RECEIVE_RETRY_DELAY: Duration = Duration::from_secs(1);

/// An rtnetlink connection to the kernel. Cloning it is cheap.
#[derive(Debug, Clone)]
pub struct Links {
    pub(crate) handle: Handle,
    /// Serialises dumps, because a second dump on the same socket gets EBUSY (net/netlink/af_netlink.c,
    /// __netlink_dump_start).
    pub(super) dump_lock: Arc<Mutex<()>>,
}

impl Links {
    /// Opens an rtnetlink connection. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// When the socket cannot be opened.
    pub fn open() -> Result<Self, LinkError> {
        Ok(Self {
            handle: connect()?,
            dump_lock: Arc::default(),
        })
    }

    /// Returns a counter that grows whenever a link, address, route or routing rule changes. Counting
    /// stops when the receiver is dropped.
    ///
    /// # Errors
    /// When the socket cannot be opened.
    pub fn watch() -> Result<watch::Receiver<u64>, LinkError> {
        let (changes, receiver) = watch::channel(0);
        let socket = subscribe().map_err(LinkError::Open)?;
        tokio::spawn(async move {
            // Messages are not decoded, because each container causes dozens. The kernel discards the part
            // that does not fit into the buffer.
            let discard = |socket: &OwnedFd| Ok(recv(socket.as_raw_fd(), &mut [0], MsgFlags::empty())?);
            while !changes.is_closed() {
                // ENOBUFS means that events were lost. The socket still works.
                if let Err(error) = socket.async_io(Interest::READABLE, discard).await
                    && error.raw_os_error() != Some(libc::ENOBUFS)
                {
                    tracing::warn!(error = %chain(&error), "cannot receive interface changes");
                    sleep(RECEIVE_RETRY_DELAY).await;
                }
                changes.send_modify(|count| *count += 1);
            }
        });
        Ok(receiver)
    }

    /// Lists all interfaces with their addresses, and the routes that matter to Skep.
    ///
    /// # Errors
    /// When a netlink dump fails.
    pub async fn snapshot(&self) -> Result<Snapshot, LinkError> {
        let mut subnets = self.subnets().await?;
        let messages = self.interfaces().await?;
        let links = messages.iter().map(|message| {
            let mut link = read_link(message);
            link.subnets = subnets.remove(&link.index).unwrap_or_default();
            link.addresses = link.subnets.iter().map(IpNet::addr).collect();
            link
        });
        let bridges = messages.iter().filter(|message| is_bridge(message));
        let mut snapshot = Snapshot {
            bridges: bridges.map(|message| read_link(message).name).collect(),
            links: links.collect(),
            ..Snapshot::default()
        };
        for route in self.routes(AddressFamily::Inet).await? {
            read_route(&route, &mut snapshot);
        }
        for route in self.routes(AddressFamily::Inet6).await? {
            read_route_v6(&route, &mut snapshot);
        }
        Ok(snapshot)
    }

    async fn interfaces(&self) -> Result<Vec<LinkMessage>, LinkError> {
        let _guard = self.dump_lock.lock().await;
        let messages = dump(|| self.handle.link().dump().execute()).await;
        messages.map_err(netlink_error("list", "interfaces"))
    }

    async fn subnets(&self) -> Result<BTreeMap<u32, Vec<IpNet>>, LinkError> {
        let guard = self.dump_lock.lock().await;
        let messages = dump(|| self.handle.address().dump().execute()).await;
        drop(guard);
        let messages: Vec<AddressMessage> = messages.map_err(netlink_error("list", "addresses"))?;
        let mut subnets: BTreeMap<u32, Vec<IpNet>> = BTreeMap::new();
        for message in messages.iter().filter(|message| !is_floating_ip(message)) {
            if let Some(subnet) = read_subnet(message) {
                subnets.entry(message.header.index).or_default().push(subnet);
            }
        }
        Ok(subnets)
    }

    pub(crate) async fn routes(&self, family: AddressFamily) -> Result<Vec<RouteMessage>, LinkError> {
        let _guard = self.dump_lock.lock().await;
        routes(&self.handle, family).await
    }

    /// Returns the index of the interface through which the kernel routes packets to `address`.
    ///
    /// # Errors
    /// When the kernel has no route to the address.
    pub async fn egress_ifindex(&self, address: Ipv4Addr) -> Result<Option<u32>, LinkError> {
        let request = RouteMessageBuilder::<Ipv4Addr>::new()
            .destination_prefix(address, 32)
            .build();
        let lookup = async { self.handle.route().lookup(request)?.execute().try_next().await };
        let route = lookup.await.map_err(netlink_error("find a route to", &address))?;
        Ok(route.and_then(|route| read_hops(&route).first().map(|(interface, _)| *interface)))
    }

    pub(crate) async fn find_by_name(&self, name: &str) -> Result<Option<Link>, LinkError> {
        // List all interfaces instead of looking up the name. A lookup would have to distinguish "no such
        // device" from other errors.
        let messages = self.interfaces().await?;
        Ok(messages.iter().map(read_link).find(|link| link.name == name))
    }

    /// The index of an interface that was just created.
    pub(crate) async fn index_of(&self, name: &str) -> Result<u32, LinkError> {
        let link = self.find_by_name(name).await?;
        Ok(link.ok_or_else(|| LinkError::Vanished(name.to_string()))?.index)
    }

    /// Removes an interface if it exists.
    ///
    /// # Errors
    /// When the kernel refuses.
    pub async fn remove(&self, name: &str) -> Result<(), LinkError> {
        let Some(link) = self.find_by_name(name).await? else {
            return Ok(());
        };
        match self.handle.link().del_ifindex(link.index).execute().await {
            // The interface vanished after the lookup.
            Err(rtnetlink::Error::NetlinkError(message)) if message.code == -libc::ENODEV => Ok(()),
            result => result.map_err(netlink_error("remove", &name)),
        }
    }

    pub(crate) async fn add(&self, name: &str, message: LinkMessage) -> Result<(), LinkError> {
        let result = self.handle.link().add(message).execute().await;
        result.map_err(netlink_error("make", name))
    }

    pub(crate) async fn set(
        &self,
        operation: &'static str,
        name: &str,
        message: LinkMessage,
    ) -> Result<(), LinkError> {
        let result = self.handle.link().set(message).execute().await;
        result.map_err(netlink_error(operation, name))
    }

    pub(crate) async fn add_address(&self, interface: u32, address: Ipv4Addr) -> Result<(), LinkError> {
        let request = self.handle.address().replace_ip(interface, address.into(), 32);
        let result = request.execute().await;
        result.map_err(netlink_error("add address", &address))
    }

    pub(crate) async fn add_route(
        &self,
        address: Ipv4Addr,
        prefix: u8,
        interface: u32,
        source: Option<Ipv4Addr>,
    ) -> Result<(), LinkError> {
        let mut route = RouteMessageBuilder::<Ipv4Addr>::new_static()
            .destination_prefix(address, prefix)
            .output_interface(interface)
            .scope(RouteScope::Link)
            .protocol(RouteProtocol::Other(ROUTE_PROTOCOL));
        if let Some(source) = source {
            route = route.pref_source(source);
        }
        self.replace_route(route.build(), address).await
    }

    /// Adds or replaces a route. `destination` names the route in an error.
    pub(crate) async fn replace_route(
        &self,
        route: RouteMessage,
        destination: impl ToString,
    ) -> Result<(), LinkError> {
        let result = self.handle.route().replace(route).execute().await;
        result.map_err(netlink_error("add route to", &destination))
    }

    pub(crate) async fn add_neighbour(
        &self,
        address: IpAddr,
        interface: u32,
        mac: &[u8],
    ) -> Result<(), LinkError> {
        let entry = NeighbourMessageBuilder::new()
            .ifindex(interface)
            .destination(address)
            .link_layer_address(mac);
        let result = self.handle.neighbour().replace(entry.build()).execute().await;
        result.map_err(netlink_error("add neighbour", &address))
    }
}

/// Opens an rtnetlink connection, and spawns the task that drives it.
///
/// # Errors
/// When the socket cannot be opened.
pub fn connect() -> Result<Handle, LinkError> {
    let (connection, handle, _) = new_connection().map_err(LinkError::Open)?;
    tokio::spawn(drive(connection));
    Ok(handle)
}

/// Runs a connection. If it fails, all requests on its handles fail too.
pub(crate) async fn drive<E: std::error::Error + 'static>(connection: impl Future<Output = Result<(), E>>) {
    if let Err(error) = connection.await {
        tracing::warn!(error = %chain(&error), "an rtnetlink connection has failed");
    }
}

fn subscribe() -> io::Result<AsyncFd<OwnedFd>> {
    let groups = [
        MulticastGroup::Link,
        MulticastGroup::Ipv4Ifaddr,
        MulticastGroup::Ipv6Ifaddr,
        MulticastGroup::Ipv4Route,
        MulticastGroup::Ipv6Route,
        MulticastGroup::Ipv4Rule,
        MulticastGroup::Ipv6Rule,
    ];
    let mask = groups.map(|group| 1 << (group as u32 - 1)).iter().sum();
    subscribe_netlink(SockProtocol::NetlinkRoute, mask)
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use tokio::time::timeout;

    use super::*;
    use crate::io::test_namespace;

    #[test]
    #[ignore = "needs root"]
    fn watch_reports_changes_also_after_an_overflow() {
        let scripts = [
            // The watcher cannot run meanwhile, so these events overflow its socket.
            "seq 5000 | sed 's/.*/route add 192.0.2.1 dev lo metric &/' | ip -batch -",
            "ip link set lo mtu 1400",
            "ip rule add from 192.0.2.1 table 7",
            "ip -6 rule add from 2001:db8::1 table 7",
        ];
        let test = async {
            let mut changes = Links::watch().unwrap();
            for script in scripts {
                assert!(
                    Command::new("sh")
                        .args(["-ec", script])
                        .status()
                        .unwrap()
                        .success()
                );
                let changed = timeout(Duration::from_secs(60), changes.changed()).await;
                changed.expect(script).unwrap();
                while timeout(Duration::from_millis(100), changes.changed())
                    .await
                    .is_ok()
                {}
            }
        };
        test_namespace::run("", || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.unwrap().block_on(test);
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn interfaces_are_listed_while_others_come_and_go() {
        let existing = "seq 100 | sed 's/.*/link add a& type veth peer name b&/' | ip -batch -";
        let changes = "for i in $(seq 30); do ip link add c type veth peer name d; ip link del c; done";
        let test = async {
            let links = Links::open().unwrap();
            let mut changing = Command::new("sh").args(["-ec", changes]).spawn().unwrap();
            let mut counts = Vec::new();
            while counts.is_empty() || changing.try_wait().unwrap().is_none() {
                let snapshot = links.snapshot().await;
                counts.push(snapshot.map(|snapshot| {
                    snapshot
                        .links
                        .iter()
                        .filter(|link| link.name.starts_with('a'))
                        .count()
                }));
            }
            assert!(changing.wait().unwrap().success());
            assert!(counts.iter().all(|count| matches!(count, Ok(100))), "{counts:?}");
        };
        test_namespace::run(existing, || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.unwrap().block_on(test);
        });
    }
}
