//! Tests the proxy on the loopback.

use std::net::{IpAddr, Ipv6Addr};

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use socket2::{Domain, Type};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::time::timeout;

use super::*;

#[tokio::test]
async fn udp_reply_comes_from_the_dialed_address() {
    // The loopback has only one IPv6 address, so the test dials IPv4 addresses of a dual-stack socket.
    let dual_stack = Socket::new(Domain::IPV6, Type::DGRAM.nonblocking(), None).unwrap();
    dual_stack.set_only_v6(false).unwrap();
    check_udp_replies(dual_stack, Ipv6Addr::UNSPECIFIED.into()).await;
    let v4 = Socket::new(Domain::IPV4, Type::DGRAM.nonblocking(), None).unwrap();
    check_udp_replies(v4, Ipv4Addr::UNSPECIFIED.into()).await;
}

#[tokio::test]
async fn one_client_keeps_its_udp_flows_while_there_is_room() {
    const FLOWS: usize = 1500;
    let (_, max_files) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    setrlimit(Resource::RLIMIT_NOFILE, max_files, max_files).unwrap();
    let localhost = Ipv4Addr::LOCALHOST;
    let container = UdpSocket::bind((localhost, 0)).await.unwrap();
    let socket = Socket::new(Domain::IPV4, Type::DGRAM.nonblocking(), None).unwrap();
    socket.bind(&SocketAddr::from((localhost, 0)).into()).unwrap();
    let dialed = socket.local_addr().unwrap().as_socket().unwrap();
    let (_sender, aliases) = watch::channel(Aliases::from([(localhost, localhost)]));
    let port = container.local_addr().unwrap().port();
    let _serving = Proxy::new(aliases)
        .spawn(Protocol::Udp, dialed, || Ok(socket), localhost, port)
        .unwrap();

    let mut buffer = [0; 16];
    let mut flows = Vec::new();
    for _ in 0..FLOWS {
        let client = UdpSocket::bind((localhost, 0)).await.unwrap();
        client.send_to(b"ping", dialed).await.unwrap();
        flows.push((client, container.recv_from(&mut buffer).await.unwrap().1));
    }
    for (number, (client, sender)) in flows.iter().enumerate() {
        container.send_to(b"pong", sender).await.unwrap();
        let reply = timeout(Duration::from_secs(10), client.recv(&mut buffer)).await;
        assert!(matches!(reply, Ok(Ok(4))), "flow {number}: {reply:?}");
    }
}

async fn check_udp_replies(socket: Socket, wildcard: IpAddr) {
    let localhost = Ipv4Addr::LOCALHOST;
    let container = UdpSocket::bind((localhost, 0)).await.unwrap();
    let container_port = container.local_addr().unwrap().port();
    socket.bind(&SocketAddr::new(wildcard, 0).into()).unwrap();
    let port = socket.local_addr().unwrap().as_socket().unwrap().port();
    let (_sender, aliases) = watch::channel(Aliases::from([(localhost, localhost)]));
    let proxy = Proxy::new(aliases);
    let _serving = proxy
        .spawn(
            Protocol::Udp,
            (wildcard, port).into(),
            || Ok(socket),
            localhost,
            container_port,
        )
        .unwrap();

    let client = UdpSocket::bind((localhost, 0)).await.unwrap();
    let mut buffer = [0; 16];
    for host in [8, 9] {
        let dialed = SocketAddr::from((Ipv4Addr::new(127, 0, 0, host), port));
        client.send_to(b"ping", dialed).await.unwrap();
        let (length, sender) = container.recv_from(&mut buffer).await.unwrap();
        container.send_to(&buffer[..length], sender).await.unwrap();
        let (length, source) = client.recv_from(&mut buffer).await.unwrap();
        assert_eq!(&buffer[..length], b"ping");
        assert_eq!(source, dialed);
    }
}

/// The proxy of one port, whose agent can restart.
struct Agent {
    protocol: Protocol,
    address: SocketAddr,
    target_port: u16,
    aliases: watch::Sender<Aliases>,
    running: Option<(Proxy, AbortOnDropHandle<()>)>,
}

impl Agent {
    fn new(protocol: Protocol, target: SocketAddr) -> Agent {
        let kind = if protocol == Protocol::Tcp {
            Type::STREAM
        } else {
            Type::DGRAM
        };
        let socket = Socket::new(Domain::IPV4, kind.nonblocking(), None).unwrap();
        socket.bind(&SocketAddr::new(target.ip(), 0).into()).unwrap();
        if protocol == Protocol::Tcp {
            socket.listen(16).unwrap();
        }
        let mut agent = Agent {
            protocol,
            address: socket.local_addr().unwrap().as_socket().unwrap(),
            target_port: target.port(),
            aliases: watch::Sender::new(Aliases::from([(Ipv4Addr::LOCALHOST, Ipv4Addr::LOCALHOST)])),
            running: None,
        };
        agent.start_with(|| Ok(socket));
        agent
    }

    fn start_with(&mut self, bind: impl FnOnce() -> io::Result<Socket>) {
        let proxy = Proxy::new(self.aliases.subscribe());
        let task = proxy.spawn(
            self.protocol,
            self.address,
            bind,
            Ipv4Addr::LOCALHOST,
            self.target_port,
        );
        self.running = Some((proxy, task.unwrap()));
    }

    fn start(&mut self) {
        self.start_with(|| panic!("the socket was not kept"));
    }

    async fn stop(&mut self) {
        let (proxy, _task) = self.running.take().unwrap();
        proxy.hand_over().await;
    }
}

async fn tcp_agent() -> (Agent, TcpListener) {
    let container = TcpListener::bind("127.0.0.1:0").await.unwrap();
    (
        Agent::new(Protocol::Tcp, container.local_addr().unwrap()),
        container,
    )
}

#[tokio::test]
async fn restarts_neither_lose_nor_repeat_a_byte() {
    let (mut agent, container) = tcp_agent().await;
    let sent = Vec::from_iter((0..1_000_000_u32).flat_map(u32::to_be_bytes));
    let (mut reader, mut writer) = TcpStream::connect(agent.address).await.unwrap().into_split();
    let (mut server, _) = container.accept().await.unwrap();
    let echo = async move {
        let (mut reader, mut writer) = server.split();
        tokio::io::copy(&mut reader, &mut writer).await.unwrap();
    };
    let write = async {
        writer.write_all(&sent).await.unwrap();
        writer.shutdown().await.unwrap();
    };
    let read = async {
        let mut received = Vec::new();
        while (&mut reader)
            .take(100_000)
            .read_to_end(&mut received)
            .await
            .unwrap()
            > 0
        {
            agent.stop().await;
            agent.start();
        }
        received
    };
    let ((), (), received) = tokio::join!(echo, write, read);
    assert!(received == sent, "{} of {} bytes", received.len(), sent.len());
}

#[tokio::test]
async fn a_connection_that_closes_during_a_restart_delivers_its_last_bytes() {
    let (mut agent, container) = tcp_agent().await;
    let mut client = TcpStream::connect(agent.address).await.unwrap();
    client.shutdown().await.unwrap();
    let (mut server, _) = container.accept().await.unwrap();
    assert_eq!(server.read(&mut [0]).await.unwrap(), 0);
    agent.stop().await;
    server.write_all(b"bye").await.unwrap();
    drop(server);
    agent.start();
    let mut reply = String::new();
    client.read_to_string(&mut reply).await.unwrap();
    assert_eq!(reply, "bye");
}

#[tokio::test]
async fn a_new_client_waits_for_the_agent_and_its_network() {
    let (mut agent, container) = tcp_agent().await;
    agent.stop().await;
    let mut client = TcpStream::connect(agent.address).await.unwrap();
    client.write_u8(7).await.unwrap();
    let aliases = agent.aliases.send_replace(Aliases::new());
    agent.start();
    timeout(Duration::from_millis(100), container.accept())
        .await
        .unwrap_err();
    agent.stop().await;
    agent.start();
    agent.aliases.send_replace(aliases);
    assert_eq!(container.accept().await.unwrap().0.read_u8().await.unwrap(), 7);
}

#[tokio::test]
async fn a_udp_flow_keeps_its_source_port_over_a_restart() {
    let bind = async || UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let (container, client) = (bind().await, bind().await);
    let mut agent = Agent::new(Protocol::Udp, container.local_addr().unwrap());
    client.connect(agent.address).await.unwrap();
    client.send(b"1").await.unwrap();
    let (_, source) = container.recv_from(&mut [0]).await.unwrap();
    agent.stop().await;
    client.send(b"2").await.unwrap();
    container.send_to(b"reply", source).await.unwrap();
    agent.start();
    assert_eq!(container.recv_from(&mut [0]).await.unwrap(), (1, source));
    assert_eq!(client.recv(&mut [0; 8]).await.unwrap(), 5);
}
