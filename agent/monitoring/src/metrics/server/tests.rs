//! Uses real sockets to test which connections the metrics server keeps open. Each address 127.0.0.x is a
//! different client.

use std::net::SocketAddr;

use tokio::net::TcpSocket;

use super::*;

/// Serves until the test ends. Clients from 127.0.0.100 on are outside the swarm.
async fn start() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let is_reader = |client| client < IpAddr::from([127, 0, 0, 100]);
    let respond = |_, _| async { Response::new(Full::from("\0")) };
    tokio::spawn(accept_connections(listener, is_reader, respond));
    address
}

async fn connect(server: SocketAddr, client: u8) -> TcpStream {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, client], 0).into()).unwrap();
    socket.connect(server).await.unwrap()
}

async fn scrape(stream: &mut TcpStream) {
    stream.write_all(b"GET /metrics HTTP/1.1\r\n\r\n").await.unwrap();
    while stream.read_u8().await.unwrap() != 0 {}
}

#[tokio::test]
async fn idle_connections_do_not_cut_prometheus_off() {
    let server = start().await;
    let mut early = connect(server, 2).await;
    scrape(&mut early).await;
    let mut idle = Vec::new();
    for client in (10..16).chain(100..102) {
        for _ in 0..20 {
            idle.push(connect(server, client).await);
        }
        // A scrape also works from the address that floods.
        if client < 100 {
            scrape(&mut connect(server, client).await).await;
        }
    }
    scrape(&mut connect(server, 3).await).await;
    scrape(&mut early).await;
}

#[tokio::test]
async fn closes_only_connections_that_send_no_request() {
    let server = start().await;
    let mut silent = connect(server, 2).await;
    let mut active = connect(server, 2).await;
    scrape(&mut active).await;
    tokio::time::pause();
    tokio::time::advance(2 * FIRST_REQUEST_TIMEOUT).await;
    tokio::time::resume();
    let read = timeout(IDLE_TIMEOUT / 5, silent.read(&mut [0])).await;
    assert_eq!(read.unwrap().unwrap(), 0);
    scrape(&mut active).await;
}
