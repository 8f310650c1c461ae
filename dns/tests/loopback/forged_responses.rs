//! Tests over real sockets that no address which a container has chosen is opened for it.

use std::error::Error;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use hickory_proto::op::{Message, MessageType, OpCode, Query};
use hickory_proto::rr::rdata::A;
use hickory_proto::rr::{Name, RData, Record, RecordType};
use parking_lot::Mutex;
use skep_dns::{AnsweredQuery, Client, ContainerResolver, Egress, Observer, ResolvedName, Server, Table};
use tokio::net::UdpSocket;
use tokio::sync::watch;

const REAL: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);
const FORGED: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 66);

/// Records the addresses that the data plane would open.
#[derive(Debug, Default)]
struct Opened(Mutex<Vec<IpAddr>>);

impl Observer for Opened {
    fn on_resolved(&self, resolved: &ResolvedName<'_>) -> Result<(), Box<dyn Error>> {
        // With a service, the addresses are also recorded for later rules.
        if resolved.service != 0 || !resolved.patterns.is_empty() {
            let addresses = resolved.addresses.iter().map(|(address, _)| *address);
            self.0.lock().extend(addresses);
        }
        Ok(())
    }

    fn on_answered(&self, _: &dyn Fn() -> AnsweredQuery) {}
}

fn name() -> Name {
    Name::from_ascii("api.test.").unwrap()
}

fn record(address: Ipv4Addr) -> Record {
    Record::from_rdata(name(), 60, RData::A(A(address)))
}

/// Starts a name server that copies each query into its response, and adds the address [`REAL`].
async fn copying_server() -> SocketAddr {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let address = socket.local_addr().unwrap();
    tokio::spawn(async move {
        let mut buffer = [0; 512];
        loop {
            let (length, client) = socket.recv_from(&mut buffer).await.unwrap();
            let mut message = Message::from_vec(&buffer[..length]).unwrap();
            message.metadata.message_type = MessageType::Response;
            message.answers.push(record(REAL));
            socket.send_to(&message.to_vec().unwrap(), client).await.unwrap();
        }
    });
    address
}

#[tokio::test]
async fn only_responses_that_the_client_cannot_forge_open_addresses() {
    let client = Client {
        // A query through this resolver fails, because the namespace does not exist.
        resolver: Some(ContainerResolver {
            namespace: "/nonexistent".into(),
            address: SocketAddr::from(([127, 0, 0, 11], 53)),
        }),
        name_servers: vec![copying_server().await],
        identities: [7, 7],
        egress: Some(Arc::new(Egress {
            patterns: vec![("api.test".into(), 1)],
            ..Egress::default()
        })),
        ..Client::default()
    };
    check(client, Vec::new()).await;
}

#[tokio::test]
async fn a_service_without_rules_cannot_forge_addresses_for_later_rules() {
    let client = Client {
        identities: [7, 7],
        ..Client::default()
    };
    check(client, vec![copying_server().await]).await;
}

/// Sends an honest query and one with a forged answer. Only the first may open an address.
async fn check(client: Client, node_servers: Vec<SocketAddr>) {
    let table = Table {
        clients: [(IpAddr::V4(Ipv4Addr::LOCALHOST), client)].into(),
        ..Table::default()
    };
    let (_table, table) = watch::channel(Arc::new(table));
    let (_upstreams, upstreams) = watch::channel(node_servers);
    let opened = Arc::new(Opened::default());
    let start = || {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        Server::start(address, table.clone(), upstreams.clone(), Some(opened.clone())).ok()
    };
    // The port that the system chooses for UDP may be taken for TCP.
    let server = (0..20).find_map(|_| start()).unwrap();
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    socket.connect(server.local_addr()).await.unwrap();
    for answers in [Vec::new(), vec![record(FORGED)]] {
        let mut query = Message::new(77, MessageType::Query, OpCode::Query);
        query.add_query(Query::query(name(), RecordType::A));
        query.answers = answers;
        socket.send(&query.to_vec().unwrap()).await.unwrap();
        let mut buffer = [0; 512];
        let length = socket.recv(&mut buffer).await.unwrap();
        let reply = Message::from_vec(&buffer[..length]).unwrap();
        assert_eq!(reply.answers.len(), query.answers.len() + 1);
        assert_eq!(*opened.0.lock(), [IpAddr::V4(REAL)]);
    }
}
