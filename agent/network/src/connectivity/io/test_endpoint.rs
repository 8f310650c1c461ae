//! A network namespace that is connected like a container's. Its TCP packets reach the network card with the offloads
//! that containers use, which the agent's own packets do not.

use std::fs::File;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::AsRawFd;

use anyhow::Context;
use netlink_packet_route::link::{InfoData, InfoVeth};
use rtnetlink::{LinkMessageBuilder, LinkUnspec, LinkVeth};
use skep_common::accept;
use skep_ebpf_loader::GATEWAY_MAC;
use tokio::net::{TcpSocket, TcpStream};
use tokio::task::JoinSet;
use tokio_util::task::AbortOnDropHandle;

use crate::connectivity::core::offloads::SUBNET;
use crate::connectivity::io::segmentation::{DISCARD_PORT, discard};
use crate::core::endpoint::mac;
use crate::io::{namespace, sysctl};
use crate::links::core::interfaces::OFFLOAD_TEST_NAME;
use crate::links::io::netlink::Links;

const INNER_NAME: &str = "eth0";
const BACKLOG: u32 = 64;

/// The kernel removes the namespace and the veth pair when this is dropped, or when the agent dies.
pub struct TestNamespace {
    file: File,
    /// The host's end of the veth pair.
    pub ifindex: u32,
    _server: AbortOnDropHandle<()>,
}

impl TestNamespace {
    /// Creates the namespace, with a server that discards what it receives.
    pub async fn create(host: &Links, address: Ipv4Addr, mtu: u32) -> anyhow::Result<Self> {
        let (file, inner, socket) = namespace::run_in_new(|| {
            let file = File::open("/proc/thread-self/ns/net")?;
            anyhow::Ok((file, Links::open()?, TcpSocket::new_v4()?))
        })
        .context("create a network namespace")??;
        host.remove(OFFLOAD_TEST_NAME).await?;
        let peer = LinkUnspec::new_with_name(INNER_NAME)
            .mtu(mtu)
            .address(mac(address).to_vec())
            .setns_by_fd(file.as_raw_fd());
        let pair = LinkMessageBuilder::<LinkVeth>::new(OFFLOAD_TEST_NAME, INNER_NAME)
            .set_info_data(InfoData::Veth(vec![InfoVeth::Peer(peer.build())]))
            .mtu(mtu)
            .address(GATEWAY_MAC.to_vec());
        host.add(OFFLOAD_TEST_NAME, pair.build()).await?;
        sysctl::disable_ipv6(OFFLOAD_TEST_NAME)?;
        namespace::run_in(&file, || sysctl::disable_ipv6(INNER_NAME))??;
        let ifindex = set_up(host, OFFLOAD_TEST_NAME).await?;
        let inner_index = set_up(&inner, INNER_NAME).await?;
        inner.add_address(inner_index, address).await?;
        inner
            .add_route(SUBNET.addr(), SUBNET.prefix_len(), inner_index, None)
            .await?;
        socket.bind((address, DISCARD_PORT).into())?;
        let listener = socket.listen(BACKLOG)?;
        let server = async move {
            accept(&listener, &mut JoinSet::new(), |stream, _| discard(stream)).await;
        };
        Ok(Self {
            file,
            ifindex,
            _server: AbortOnDropHandle::new(tokio::spawn(server)),
        })
    }

    /// Connects to the server of another node.
    pub async fn connect(&self, address: Ipv4Addr) -> io::Result<TcpStream> {
        let socket = namespace::run_in(&self.file, TcpSocket::new_v4)??;
        socket.connect(SocketAddr::from((address, DISCARD_PORT))).await
    }
}

/// Brings the interface up, and returns its index.
async fn set_up(links: &Links, name: &str) -> anyhow::Result<u32> {
    let index = links.index_of(name).await?;
    let up = LinkUnspec::new_with_ifindex(index).up();
    links.set("set up", name, up.build()).await?;
    Ok(index)
}
