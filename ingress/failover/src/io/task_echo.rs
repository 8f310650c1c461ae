//! Asks the data planes of other nodes which of their tasks still run. A node's eBPF program sends the packet
//! back if the task's network namespace exists. An ICMP error is no reply, because a rebooted host sends it too.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use skep_common::chain;
use skep_ebpf_common::{TASK_ECHO_LENGTH, TASK_ECHO_MAGIC};
use tokio::net::UdpSocket;
use tokio::time::{Instant, timeout_at};
use tracing::debug;

/// A task on another node.
#[derive(Clone, Copy, Debug)]
pub struct Target {
    /// The address of the node's probes.
    pub node: SocketAddr,
    /// The task's key in the node's eBPF map.
    pub key: u32,
}

/// Sends one packet for each task from the address `source`. Returns the tasks whose packets return in time.
///
/// # Errors
/// When the socket cannot be opened or read. A failed send counts as a lost packet.
pub async fn probe<T>(source: IpAddr, tasks: Vec<(T, Target)>, timeout: Duration) -> io::Result<Vec<T>> {
    let socket = UdpSocket::bind((source, 0)).await?;
    let deadline = Instant::now() + timeout;
    // The nonce keeps other hosts from replying for a dead one.
    let packets = tasks.into_iter().map(|(task, Target { node, key })| {
        let nonce = rand::random::<[u8; 8]>();
        let payload = [&TASK_ECHO_MAGIC[..], &key.to_be_bytes(), &nonce].concat();
        ((node, payload), task)
    });
    let mut pending = BTreeMap::from_iter(packets);
    let mut unsent = Vec::from_iter(pending.keys().cloned());
    let mut running = Vec::new();
    let mut buffer = [0; TASK_ECHO_LENGTH];
    while !pending.is_empty() {
        // Reading between the sends keeps the receive buffer from overflowing.
        let received = match unsent.pop() {
            Some((node, payload)) => {
                if let Err(error) = socket.send_to(&payload, node).await {
                    debug!(%node, error = %chain(&error), "send an echo packet for a task");
                }
                match socket.try_recv_from(&mut buffer) {
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => continue,
                    received => received,
                }
            }
            None => match timeout_at(deadline, socket.recv_from(&mut buffer)).await {
                Ok(received) => received,
                Err(_) => break,
            },
        };
        let (length, from) = received?;
        running.extend(pending.remove(&(from, buffer[..length].to_vec())));
    }
    Ok(running)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_an_unchanged_packet_from_the_node_is_a_reply() {
        let bind = async || UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let (host, stranger) = (bind().await, bind().await);
        let (node, closed) = (host.local_addr().unwrap(), bind().await.local_addr().unwrap());
        let targets = [(node, 1), (node, 2), (node, 3), (node, 4), (closed, 5)];
        let tasks = Vec::from(targets.map(|(node, key)| (key, Target { node, key })));
        let reply = async {
            for _ in 0..4 {
                let mut packet = [0; TASK_ECHO_LENGTH];
                let (_, from) = host.recv_from(&mut packet).await.unwrap();
                let sender = match packet[7] {
                    1 => &host,
                    2 => &stranger,
                    3 => {
                        packet[15] ^= 1;
                        &host
                    }
                    _ => continue,
                };
                sender.send_to(&packet, from).await.unwrap();
            }
        };
        let (running, ()) = tokio::join!(probe(node.ip(), tasks, Duration::from_secs(1)), reply);
        assert_eq!(running.unwrap(), [1]);
    }
}
