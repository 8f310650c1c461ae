//! Tests UDP senders that keep their socket while a port is published, or moves to another container.

use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use nix::sched::{CloneFlags, setns};
use skep_tests::until;

use super::DEFAULT_TIMEOUT;
use super::fixture::{Fixture, start};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Binds a socket in the network namespace at this path. Port 0 means any port.
fn bind(namespace: &str, port: u16) -> Result<UdpSocket> {
    let file = File::open(namespace).with_context(|| format!("open {namespace}"))?;
    let enter_and_bind = || {
        setns(&file, CloneFlags::CLONE_NEWNET).context("enter the namespace")?;
        anyhow::Ok(UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port))?)
    };
    let socket = thread::scope(|scope| scope.spawn(enter_and_bind).join());
    let socket = socket.map_err(|_| anyhow!("the thread panicked"))??;
    socket.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
    Ok(socket)
}

/// Returns the path of the network namespace of a container on node 1.
fn namespace_of(fixture: &Fixture, container: &str) -> Result<String> {
    let node = fixture.node();
    let pid = node.docker_ok(&["inspect", "--format", "{{.State.Pid}}", container])?;
    let init = node.space()?.init().pid;
    Ok(format!("/proc/{init}/root/proc/{}/ns/net", pid.trim()))
}

/// A connected socket, and a description for errors.
struct Sender(UdpSocket, String);

impl Sender {
    /// Connects and sends one datagram, which gives the flow its conntrack entry.
    fn start(name: &str, namespace: &str, address: Ipv4Addr, port: u16) -> Result<Self> {
        let socket = bind(namespace, 0)?;
        socket.connect((address, port))?;
        socket.send(b"first")?;
        Ok(Self(socket, format!("{name} to {address}:{port}")))
    }

    /// Keeps sending until the container with this id responds.
    fn reach(&self, id: &str) -> Result<()> {
        let hostname = id.get(..12).context("a container's id")?;
        until(&format!("a response for {}", self.1), DEFAULT_TIMEOUT, || {
            let mut response = [0; 2048];
            self.0.send(b"ping")?;
            let size = self.0.recv(&mut response)?;
            let response = String::from_utf8_lossy(&response[..size]);
            Ok(response.contains(hostname).then_some(()))
        })?;
        Ok(())
    }
}

/// Starts senders on node 1 itself, and in its container `neighbour`.
fn local_senders(fixture: &Fixture, port: u16) -> Result<Vec<Sender>> {
    let address = fixture.node().address();
    let host = fixture.node().space()?.netns();
    let container = namespace_of(fixture, "neighbour")?;
    Ok(vec![
        Sender::start("the node", &host, Ipv4Addr::LOCALHOST, port)?,
        Sender::start("the node", &host, address, port)?,
        Sender::start("a container", &container, address, port)?,
        Sender::start("a container", &container, Ipv4Addr::new(10, 0, 1, 1), port)?,
    ])
}

fn start_neighbour(fixture: &Fixture) -> Result<()> {
    fixture.request("create-local app")?;
    fixture.request("attachment neighbour app 10.0.1.12/24")?;
    fixture.run("app", "10.0.1.12", "neighbour").map(drop)
}

fn remove_containers(fixture: &Fixture) -> Result<()> {
    fixture.node().docker_ok(&["rm", "-f", "neighbour", "second"])?;
    fixture.request("remove attachment/neighbour").map(drop)
}

pub fn udp_senders_follow_a_host_port(fixture: &Fixture) -> Result<()> {
    const PORT: u16 = 5140;
    const OPTIONS: &[&str] = &["-p", "5140:80/udp", "-p", "5182:5182/udp"];
    let node = fixture.node();
    let client = fixture.cluster.client.space().netns();
    let start_senders = || {
        let mut senders = local_senders(fixture, PORT)?;
        senders.push(Sender::start("the client", &client, node.address(), PORT)?);
        anyhow::Ok(senders)
    };
    start_neighbour(fixture)?;
    let mut senders = start_senders()?;
    let first = start(node, "app", "10.0.1.10", "first", OPTIONS)?;
    senders.iter().try_for_each(|sender| sender.reach(&first))?;

    // This server sends first, as WireGuard does. To conntrack, the datagrams of its peer are replies.
    let published = SocketAddr::from((node.address(), 5182));
    let peer = bind(&client, 5182)?;
    let server = bind(&namespace_of(fixture, "first")?, 5182)?;
    let (source, _) = until("the server's datagram", DEFAULT_TIMEOUT, || {
        server.send_to(b"hello", (fixture.cluster.client.address(), 5182))?;
        Ok(Some(peer.recv_from(&mut [0; 16])?.1))
    })?;
    ensure!(source == published, "{source}");
    peer.send_to(b"hello", published)?;
    drop(server);

    node.docker_ok(&["rm", "-f", "first"])?;
    senders.extend(start_senders()?);
    let second = start(node, "app", "10.0.1.11", "second", OPTIONS)?;
    let server = bind(&namespace_of(fixture, "second")?, 5182)?;
    until("the peer's datagram", DEFAULT_TIMEOUT, || {
        peer.send_to(b"hello", published)?;
        Ok(Some(server.recv(&mut [0; 16])?))
    })?;
    senders.iter().try_for_each(|sender| sender.reach(&second))?;
    remove_containers(fixture)
}

pub fn udp_senders_may_start_before_a_mesh_port(fixture: &Fixture) -> Result<()> {
    const PORT: u16 = 12_201;
    let node = fixture.node();
    start_neighbour(fixture)?;
    fixture.request("create-local ingress")?;
    let first = start(node, "ingress", "10.255.0.11", "first", &[])?;
    let mut senders = local_senders(fixture, PORT)?;
    fixture.request("published logs 12201/udp 80 10.255.0.11@1")?;
    // A socket that connects from now on is redirected to this address.
    let (host, mesh) = (node.space()?.netns(), Ipv4Addr::new(169, 254, 1, 1));
    senders.push(Sender::start("the node", &host, mesh, PORT)?);
    senders.iter().try_for_each(|sender| sender.reach(&first))?;

    // The service changes to `mode=host`.
    fixture.request("remove published/logs")?;
    node.docker_ok(&["rm", "-f", "first"])?;
    let second = start(node, "app", "10.0.1.11", "second", &["-p", "12201:80/udp"])?;
    senders.iter().try_for_each(|sender| sender.reach(&second))?;

    // A process of the node takes the port over.
    remove_containers(fixture)?;
    let (server, _) = until("the free port", DEFAULT_TIMEOUT, || bind(&host, PORT).map(Some))?;
    let redirected = &senders.last().context("a sender")?.0;
    until("the redirected socket's datagram", DEFAULT_TIMEOUT, || {
        redirected.send(b"ping")?;
        Ok(Some(server.recv(&mut [0; 16])?))
    })?;
    Ok(())
}
