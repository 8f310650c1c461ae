//! Creates and removes the interfaces, addresses and routes of the node and its containers, through
//! rtnetlink. Creating the VXLAN device fails if another VXLAN device already uses the `--data-path-port`.
//! The names and MTUs of interfaces are in `core/interfaces.rs`.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, StreamExt, TryStreamExt};
use ipnet::{IpNet, Ipv4Net};
use netlink_packet_route::address::AddressMessage;
use netlink_packet_route::link::{InfoData, InfoVeth, LinkMessage};
use netlink_packet_route::route::{RouteMessage, RouteProtocol, RouteScope};
use rtnetlink::{
    Handle, LinkMessageBuilder, LinkUnspec, LinkVeth, LinkVxlan, MulticastGroup, RouteMessageBuilder,
    new_connection, new_multicast_connection,
};
use skep_common::FileError;
use skep_ebpf_loader::GATEWAY_MAC;
use skep_host::error_format::chain;
use tokio::sync::{Mutex, watch};
use tokio::time::sleep;

use crate::bridges::core::gwbridge::alias_routes;
use crate::core::constants::{MESH_ADDRESS, RESOLVER, ROUTE_PROTOCOL};
use crate::driver::core::records::mac;
use crate::io::namespace::Namespace;
use crate::io::sysctl;
use crate::links::core::interfaces::{
    HOST_MAC, HOST_NAME, HOST_PEER_NAME, Link, NODE_LINKS, Snapshot, TUNNEL_NAME, VXLAN_NAME, Vxlan,
};
use crate::links::io::parse::{
    is_bridge, is_floating_ip, read_hops, read_link, read_route, read_route_v6, read_subnet,
};

/// The pause before subscribing to rtnetlink events again after their stream has ended.
const RESUBSCRIBE_DELAY: Duration = Duration::from_secs(1);
/// A placeholder VNI for creating the VXLAN device. An `external` device ignores it, because each packet has
/// its own VNI.
const NO_VNI: u32 = 0;

#[derive(Debug, thiserror::Error)]
pub enum LinkError {
    #[error("open rtnetlink: {0}")]
    Open(#[source] io::Error),
    #[error("{operation} {object}: {source}")]
    Change {
        operation: &'static str,
        object: String,
        source: rtnetlink::Error,
    },
    #[error("interface {0} is gone right after it was created")]
    Vanished(String),
    #[error(
        "VXLAN device {name} holds UDP port {port}: remove it, or give the swarm another --data-path-port"
    )]
    PortTaken { name: String, port: u16 },
    #[error(transparent)]
    File(#[from] FileError),
}

impl LinkError {
    /// Whether the error means that the interface name is already in use.
    pub fn is_name_in_use(&self) -> bool {
        let Self::Change { source, .. } = self else {
            return false;
        };
        matches!(source, rtnetlink::Error::NetlinkError(message) if message.raw_code() == -libc::EEXIST)
    }
}

/// An rtnetlink connection to the kernel. Cloning it is cheap.
#[derive(Debug, Clone)]
pub struct Links {
    pub(crate) handle: Handle,
    /// Serialises dumps, because a second dump on the same socket gets EBUSY (net/netlink/af_netlink.c,
    /// __netlink_dump_start).
    pub(super) dump_lock: Arc<Mutex<()>>,
}

/// Indexes of the interfaces that the data plane is attached to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeLinks {
    pub vxlan: u32,
    /// The VXLAN device of encrypted networks.
    pub tunnel: u32,
    pub host: u32,
    pub host_peer: u32,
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

    /// Returns a counter that grows whenever a link, address or route changes. Counting stops when the
    /// receiver is dropped.
    ///
    /// # Errors
    /// When the socket cannot be opened.
    pub fn watch() -> Result<watch::Receiver<u64>, LinkError> {
        let (changes, receiver) = watch::channel(0);
        let mut messages = subscribe()?;
        tokio::spawn(async move {
            while !changes.is_closed() {
                // The kernel ends the stream when there are too many events at once, so the task subscribes
                // again.
                if messages.next().await.is_none() {
                    sleep(RESUBSCRIBE_DELAY).await;
                    match subscribe() {
                        Ok(stream) => messages = stream,
                        Err(error) => {
                            tracing::warn!(error = %chain(&error), "cannot subscribe to interface changes")
                        }
                    }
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
        let all_v4 = RouteMessageBuilder::<Ipv4Addr>::new().build();
        for route in self.routes(all_v4).await? {
            read_route(&route, &mut snapshot);
        }
        let all_v6 = RouteMessageBuilder::<Ipv6Addr>::new().build();
        for route in self.routes(all_v6).await? {
            read_route_v6(&route, &mut snapshot);
        }
        Ok(snapshot)
    }

    async fn interfaces(&self) -> Result<Vec<LinkMessage>, LinkError> {
        let _guard = self.dump_lock.lock().await;
        let messages = self.handle.link().get().execute().try_collect().await;
        messages.map_err(netlink_error("list", "interfaces"))
    }

    async fn subnets(&self) -> Result<BTreeMap<u32, Vec<IpNet>>, LinkError> {
        let guard = self.dump_lock.lock().await;
        let messages = self.handle.address().get().execute().try_collect().await;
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

    async fn routes(&self, all: RouteMessage) -> Result<Vec<RouteMessage>, LinkError> {
        let _guard = self.dump_lock.lock().await;
        let messages = self.handle.route().get(all).execute().try_collect().await;
        messages.map_err(netlink_error("list", "routes"))
    }

    /// Returns the index of the interface through which the kernel routes packets to `address`.
    ///
    /// # Errors
    /// When the kernel has no route to the address.
    pub async fn egress_ifindex(&self, address: Ipv4Addr) -> Result<Option<u32>, LinkError> {
        let request = RouteMessageBuilder::<Ipv4Addr>::new()
            .destination_prefix(address, 32)
            .build();
        let mut responses = self.handle.route().get(request).execute();
        let route = responses
            .try_next()
            .await
            .map_err(netlink_error("find a route to", &address))?;
        Ok(route.and_then(|route| read_hops(&route).first().map(|(interface, _)| *interface)))
    }

    /// Creates the node's own interfaces if they are missing: the VXLAN devices and one veth pair. The veth
    /// pair also gets the link-local address `RESOLVER`.
    ///
    /// # Errors
    /// When another VXLAN device has the port, or the kernel refuses a change. Earlier changes are not
    /// undone.
    pub async fn ensure_node_links(
        &self,
        inside: &Namespace,
        port: u16,
        mtu: u32,
    ) -> Result<NodeLinks, LinkError> {
        let snapshot = self.snapshot().await?;
        self.ensure_vxlan(&snapshot, port).await?;
        let tunnel_links = inside.run(Links::open)??;
        self.ensure_tunnel(&tunnel_links, port).await?;
        if snapshot.by_name(HOST_NAME).is_none() || snapshot.by_name(HOST_PEER_NAME).is_none() {
            self.remove(HOST_NAME).await?;
            let pair = LinkVeth::new(HOST_NAME, HOST_PEER_NAME).address(HOST_MAC.to_vec());
            self.add(HOST_NAME, pair.build()).await?;
        }
        set_node_sysctls()?;
        let snapshot = self.snapshot().await?;
        let vxlan = find(&snapshot, VXLAN_NAME)?;
        let host = find(&snapshot, HOST_NAME)?;
        let tunnel = find(&snapshot, TUNNEL_NAME)?;
        let host_peer = find(&snapshot, HOST_PEER_NAME)?;
        for link in [vxlan, tunnel, host, host_peer] {
            if link.mtu != mtu || !link.up {
                let change = LinkUnspec::new_with_index(link.index).mtu(mtu).up().build();
                self.set("set up", &link.name, change).await?;
            }
        }
        if host.mac != HOST_MAC {
            let change = LinkUnspec::new_with_index(host.index).address(HOST_MAC.to_vec());
            self.set("set the MAC address of", HOST_NAME, change.build())
                .await?;
        }
        if !host.addresses.contains(&IpAddr::V4(RESOLVER)) {
            self.add_address(host.index, RESOLVER).await?;
        }
        Ok(NodeLinks {
            vxlan: vxlan.index,
            tunnel: tunnel.index,
            host: host.index,
            host_peer: host_peer.index,
        })
    }

    /// Routes the containers' addresses on `docker_gwbridge` (their *aliases*) to the data plane, through the
    /// interface `host_ifindex`. The routes use the bridge's address as their preferred source, so the kernel
    /// removes them when that address is removed. Repeating the call causes no netlink event if the routes
    /// are unchanged.
    ///
    /// # Errors
    /// When the kernel refuses a route.
    pub async fn route_aliases(&self, bridge: Ipv4Net, host_ifindex: u32) -> Result<(), LinkError> {
        for prefix in alias_routes(bridge) {
            let route = RouteMessageBuilder::<Ipv4Addr>::new()
                .destination_prefix(prefix.addr(), prefix.prefix_len())
                .output_interface(host_ifindex)
                .gateway(MESH_ADDRESS)
                .pref_source(bridge.addr())
                .protocol(RouteProtocol::Other(ROUTE_PROTOCOL));
            self.replace_route(route.build(), prefix).await?;
        }
        Ok(())
    }

    async fn ensure_vxlan(&self, snapshot: &Snapshot, port: u16) -> Result<(), LinkError> {
        // The kernel allows several VXLAN devices on one port if their VNIs differ. Skep refuses to share the
        // port, because its flow-based device would either steal or lose packets, depending on the order of
        // the devices.
        let conflicting = snapshot
            .links
            .iter()
            .filter(|link| ![VXLAN_NAME, TUNNEL_NAME].contains(&link.name.as_str()))
            .find(|link| link.vxlan.is_some_and(|vxlan| vxlan.port == port));
        if let Some(conflicting) = conflicting {
            return Err(LinkError::PortTaken {
                name: conflicting.name.clone(),
                port,
            });
        }
        if let Some(ours) = snapshot.by_name(VXLAN_NAME) {
            if ours.vxlan == Some(Vxlan { port, external: true }) {
                return Ok(());
            }
            self.remove(VXLAN_NAME).await?;
        }
        self.create_vxlan(VXLAN_NAME, port).await
    }

    pub(crate) async fn create_vxlan(&self, name: &str, port: u16) -> Result<(), LinkError> {
        let device = LinkVxlan::new(name, NO_VNI).port(port).learning(false);
        self.add(name, device.collect_metadata(true).build()).await
    }

    /// Creates an endpoint's veth pair, and returns the index of the host end. The host end is brought up
    /// with the gateway's MAC address, a route and Skep's interface group. The container end stays down, so
    /// that Docker can move it.
    ///
    /// # Errors
    /// When the kernel refuses a change. A partly configured pair is removed by the next attempt or by
    /// [`Links::remove`].
    pub async fn create_endpoint_veth(
        &self,
        host_name: &str,
        container_name: &str,
        address: Ipv4Addr,
        mtu: u32,
    ) -> Result<u32, LinkError> {
        self.remove(host_name).await?;
        self.remove(container_name).await?;
        let peer = LinkUnspec::new_with_name(container_name)
            .mtu(mtu)
            .address(mac(address).to_vec());
        let pair = LinkMessageBuilder::<LinkVeth>::new(host_name, container_name)
            .set_info_data(InfoData::Veth(InfoVeth::Peer(peer.build())))
            .mtu(mtu)
            .address(GATEWAY_MAC.to_vec());
        self.add(host_name, pair.build()).await?;
        let index = self.index_of(host_name).await?;
        sysctl::disable_ipv6(host_name)?;
        self.configure_endpoint(host_name, index, address).await?;
        Ok(index)
    }

    /// Removes the interfaces that [`Links::ensure_node_links`] created.
    ///
    /// # Errors
    /// The error of the first interface that could not be removed. The other interfaces are still removed.
    pub async fn remove_node_links(&self) -> Result<(), LinkError> {
        let vxlan = self.remove(VXLAN_NAME).await;
        let tunnel = self.remove(TUNNEL_NAME).await;
        self.remove(HOST_NAME).await?;
        vxlan.and(tunnel)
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
        match self.handle.link().del(link.index).execute().await {
            // The interface vanished after the lookup.
            Err(rtnetlink::Error::NetlinkError(message)) if message.raw_code() == -libc::ENODEV => Ok(()),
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
        let request = self.handle.address().add(interface, address.into(), 32);
        let result = request.replace().execute().await;
        result.map_err(netlink_error("add address", &address))
    }

    pub(crate) async fn add_route(
        &self,
        address: Ipv4Addr,
        prefix: u8,
        interface: u32,
        source: Option<Ipv4Addr>,
    ) -> Result<(), LinkError> {
        let mut route = RouteMessageBuilder::<Ipv4Addr>::new()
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
        let result = self.handle.route().add(route).replace().execute().await;
        result.map_err(netlink_error("add route to", &destination))
    }

    pub(crate) async fn add_neighbour(
        &self,
        address: IpAddr,
        interface: u32,
        mac: &[u8],
    ) -> Result<(), LinkError> {
        let request = self.handle.neighbours().add(interface, address);
        let result = request.link_layer_address(mac).replace().execute().await;
        result.map_err(netlink_error("add neighbour", &address))
    }
}

/// Opens an rtnetlink connection, and spawns the task that drives it.
pub(crate) fn connect() -> Result<Handle, LinkError> {
    let (connection, handle, _) = new_connection().map_err(LinkError::Open)?;
    tokio::spawn(connection);
    Ok(handle)
}

pub(super) fn set_node_sysctls() -> Result<(), LinkError> {
    NODE_LINKS
        .into_iter()
        .try_for_each(sysctl::configure_container_facing)?;
    NODE_LINKS.into_iter().try_for_each(sysctl::disable_ipv6)?;
    Ok(sysctl::route_localnet(HOST_NAME, true)?)
}

fn subscribe() -> Result<impl Stream<Item = impl Send> + Send + Unpin + 'static, LinkError> {
    let groups = [
        MulticastGroup::Link,
        MulticastGroup::Ipv4Ifaddr,
        MulticastGroup::Ipv6Ifaddr,
        MulticastGroup::Ipv4Route,
        MulticastGroup::Ipv6Route,
    ];
    let (connection, _handle, messages) = new_multicast_connection(&groups).map_err(LinkError::Open)?;
    tokio::spawn(connection);
    Ok(messages)
}

pub fn netlink_error<T: ToString + ?Sized>(
    operation: &'static str,
    object: &T,
) -> impl FnOnce(rtnetlink::Error) -> LinkError {
    let object = object.to_string();
    move |source| LinkError::Change {
        operation,
        object,
        source,
    }
}

fn find<'a>(snapshot: &'a Snapshot, name: &str) -> Result<&'a Link, LinkError> {
    snapshot
        .by_name(name)
        .ok_or_else(|| LinkError::Vanished(name.to_string()))
}
