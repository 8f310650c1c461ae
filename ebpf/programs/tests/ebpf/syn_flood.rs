//! Tests a SYN flood over the wire against a published port: open connections survive, and nearly all new
//! clients get in. See `flow_table_pressure.rs` for floods of single test packets.

use std::collections::HashMap;
use std::io::IoSlice;
use std::net::{TcpListener, TcpStream};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use nix::sys::socket::sockopt::ReceiveTimeout;
use nix::sys::socket::{MsgFlags, MultiHeaders, SockaddrStorage, sendmmsg, setsockopt};
use nix::sys::time::{TimeVal, TimeValLike};
use skep_ebpf_loader::{Datapath, DropReason};

use crate::flow_table_pressure::{PORT, Pair, assert_all_alive, connect_in_parallel, lab_in_use};
use crate::lab::{CLIENT, node_address, uplink_mac};
use crate::netns::NetNs;
use crate::packets::{Frame, SYN, TCP};
use crate::workloads::IO_TIMEOUT;

/// The number of fake clients.
const CLIENTS: u32 = 1 << 18;
/// The max number of SYNs per second.
const RATE: f64 = 200_000.0;
/// The number of SYNs per system call.
const BATCH: usize = 64;

fn first_packet(client: u32) -> Vec<u8> {
    let frame = Frame {
        source_mac: [2, 0xbb, 0, 0, 0, 1],
        destination_mac: uplink_mac(1),
        protocol: TCP,
        source: [198, 18, (client >> 8) as u8, client as u8].into(),
        destination: node_address(1),
        // Leaves space for the changes that `change` makes.
        source_port: 1024 * (1 + (client >> 16) as u16),
        destination_port: PORT,
        flags: SYN,
        dont_fragment: true,
        payload: Vec::new(),
    };
    frame.bytes()
}

/// Turns a SYN into that of another connection with the same checksum: the port grows, and the sequence
/// number shrinks by as much.
fn change(frame: &mut [u8]) {
    const PORT: usize = 14 + 20;
    const SEQUENCE: usize = PORT + 6;
    for (at, change) in [(PORT, 1_u16), (SEQUENCE, u16::MAX)] {
        let word = u16::from_be_bytes([frame[at], frame[at + 1]]).wrapping_add(change);
        frame[at..at + 2].copy_from_slice(&word.to_be_bytes());
    }
}

/// A socket that puts whole frames on an interface.
fn packet_socket(ifindex: u32) -> OwnedFd {
    // SAFETY: plain integers; the descriptor is checked before it is owned.
    let socket = unsafe {
        let socket = libc::socket(libc::AF_PACKET, libc::SOCK_RAW, 0);
        assert!(socket >= 0, "{}", std::io::Error::last_os_error());
        OwnedFd::from_raw_fd(socket)
    };
    // SAFETY: the address lives through the call, and its length is its own.
    let bound = unsafe {
        let mut address: libc::sockaddr_ll = std::mem::zeroed();
        address.sll_family = libc::AF_PACKET as u16;
        address.sll_ifindex = ifindex as i32;
        let length = size_of::<libc::sockaddr_ll>() as libc::socklen_t;
        libc::bind(socket.as_raw_fd(), (&raw const address).cast(), length)
    };
    assert_eq!(bound, 0, "{}", std::io::Error::last_os_error());
    socket
}

/// Sends distinct SYNs until `over` is set. Returns their number and their rate per second.
fn send_flood(space: &NetNs, frames: &mut [Vec<u8>], max_rate: f64, over: &AtomicBool) -> (u64, f64) {
    let ifindex = space.ifindex("eth0");
    space.run(|| {
        let socket = packet_socket(ifindex);
        let start = Datapath::now().expect("a clock");
        let elapsed = || Datapath::now().expect("a clock") - start;
        let mut sent: u64 = 0;
        let mut at = 0;
        while !over.load(Ordering::Relaxed) {
            while sent as f64 > elapsed().as_secs_f64() * max_rate {
                std::thread::sleep(Duration::from_micros(200));
            }
            let end = frames.len().min(at + BATCH);
            sent += send(&socket, &frames[at..end]);
            frames[at..end].iter_mut().for_each(|frame| change(frame));
            at = end % frames.len();
        }
        (sent, sent as f64 / elapsed().as_secs_f64())
    })
}

/// Sends frames with one system call, and returns how many were sent. A frame that does not fit into the
/// queue is lost.
fn send(socket: &OwnedFd, frames: &[Vec<u8>]) -> u64 {
    let mut headers = MultiHeaders::<SockaddrStorage>::preallocate(frames.len(), None);
    let slices: Vec<_> = frames.iter().map(|frame| [IoSlice::new(frame)]).collect();
    let nowhere = vec![None; frames.len()];
    let socket = socket.as_raw_fd();
    let sent = sendmmsg(socket, &mut headers, &slices, nowhere, [], MsgFlags::empty());
    sent.map_or(0, |sent| sent.count() as u64)
}

/// Ends the flood on drop, even if the test fails.
struct StopGuard<'a>(&'a AtomicBool);

impl Drop for StopGuard<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Returns the connections that are open on both the client's and the task's side.
fn accept_all(listener: &TcpListener, clients: Vec<TcpStream>) -> Vec<Pair> {
    let mut by_port: HashMap<u16, TcpStream> = clients
        .into_iter()
        .map(|stream| (stream.local_addr().expect("an address").port(), stream))
        .collect();
    // A connection whose last handshake packet was lost is never accepted.
    let timeout = TimeVal::seconds(IO_TIMEOUT.as_secs() as i64);
    setsockopt(listener, ReceiveTimeout, &timeout).expect("a deadline");
    let mut pairs = Vec::new();
    while !by_port.is_empty()
        && let Ok((served, from)) = listener.accept()
    {
        pairs.extend(by_port.remove(&from.port()).map(|stream| (stream, served)));
    }
    pairs
}

#[test]
fn a_syn_flood_over_the_wire_costs_no_established_flow_and_few_new_ones() {
    let _lock = crate::traffic_generator::lock_cpus();
    let (mut lab, listener, mut pairs) = lab_in_use();
    // The node gets a route to the fake clients, as on any network. Otherwise it would send ARP requests for
    // each of them.
    lab.nodes[0].space.ip(&format!("route add default via {CLIENT}"));
    let mut frames: Vec<Vec<u8>> = (0..CLIENTS).map(first_packet).collect();
    let over = AtomicBool::new(false);
    // A SYN is processed on the CPU that sends it.
    let threads = std::thread::available_parallelism().map_or(1, |cpus| cpus.get());
    let max_rate = RATE / threads as f64;
    let share = frames.len().div_ceil(threads);
    let (sent, rate, tried, opened) = std::thread::scope(|scope| {
        let handles: Vec<_> = frames
            .chunks_mut(share)
            .map(|frames| scope.spawn(|| send_flood(&lab.client, frames, max_rate, &over)))
            .collect();
        let end = StopGuard(&over);
        let connecting = scope.spawn(|| connect_in_parallel(&lab.client));
        while !connecting.is_finished() {
            assert_all_alive(&mut pairs);
            std::thread::sleep(Duration::from_millis(10));
        }
        let (tried, opened) = connecting.join().expect("the clients");
        drop(end);
        let results = handles
            .into_iter()
            .map(|handle| handle.join().expect("the flood"));
        let (sent, rate) = results.fold((0, 0.0), |all, one| (all.0 + one.0, all.1 + one.1));
        (sent, rate, tried, opened)
    });
    let mut opened = accept_all(&listener, opened);
    println!(
        "{rate:.0} SYNs a second, {} of {tried} connections opened beside them",
        opened.len()
    );
    let usage = lab.nodes[0].with(|d| d.flow_tables()?.usage()).expect("usage");
    println!("{usage:?}");
    assert!(sent > 4 * u64::from(usage.finished.limit), "no flood: {sent}");
    assert!(opened.len() * 10 >= tried * 9, "{} of {tried}", opened.len());
    let dropped = lab.nodes[0].drops(DropReason::SynFlood);
    assert!(dropped > sent / 2, "{dropped} of {sent} were dropped");
    assert_all_alive(&mut pairs);
    assert_all_alive(&mut opened);
}
