//! Sends constant traffic for `restarts.rs`. Counts lost UDP packets, failed or late connections, and
//! retransmitted TCP segments.

use std::io::{BufRead, BufReader, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::{JoinHandle, sleep, spawn};
use std::time::Duration;

use nix::sys::socket::{setsockopt, sockopt};
use skep_ebpf_loader::Datapath;

use crate::netns::NetNs;
use crate::workloads::retransmitted;

/// The timeout for a response. A busy machine delays responses without losing them.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The interval at which a receiver checks whether the sender has stopped.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The kernel repeats a lost SYN after a second.
const LATE_THRESHOLD: Duration = Duration::from_millis(900);
const CONNECT_INTERVAL: Duration = Duration::from_millis(8);

/// The source and destination of some traffic.
pub struct Route<'a> {
    pub name: &'static str,
    pub from: &'a NetNs,
    pub to: SocketAddr,
}

/// What was lost on one path.
#[derive(Debug, Clone, Default)]
pub struct LossReport {
    pub path: &'static str,
    pub sent: u64,
    pub lost: u64,
    pub connects: u64,
    /// The connections that were refused, reset or late.
    pub failed: Vec<String>,
    /// Segments that the long connection sent again.
    pub again: u32,
}

impl LossReport {
    pub fn is_empty(&self) -> bool {
        self.lost == 0 && self.failed.is_empty() && self.again == 0
    }
}

/// Echoes datagrams, and the lines of connections.
pub fn serve(space: &NetNs, port: u16) {
    let address = (Ipv4Addr::UNSPECIFIED, port);
    let (udp, tcp) = space.run(|| (UdpSocket::bind(address), TcpListener::bind(address)));
    let udp = udp.expect("bind");
    let tcp = tcp.expect("listen");
    enlarge_buffer(&udp);
    spawn(move || {
        let mut buffer = [0; 2048];
        while let Ok((length, peer)) = udp.recv_from(&mut buffer) {
            if udp.send_to(&buffer[..length], peer).is_err() {
                return;
            }
        }
    });
    spawn(move || {
        for stream in tcp.incoming().map_while(Result::ok) {
            spawn(move || {
                let mut lines = BufReader::new(stream);
                let mut line = String::new();
                while lines.read_line(&mut line).is_ok_and(|length| length > 0) {
                    if lines.get_mut().write_all(line.as_bytes()).is_err() {
                        return;
                    }
                    line.clear();
                }
            });
        }
    });
}

/// A thread that was not scheduled for a while must not look like a lost packet.
fn enlarge_buffer(socket: &UdpSocket) {
    setsockopt(socket, sockopt::RcvBufForce, &(64 << 20)).expect("receive buffer");
    setsockopt(socket, sockopt::SndBufForce, &(64 << 20)).expect("send buffer");
}

struct Lane {
    name: &'static str,
    socket: Arc<UdpSocket>,
    /// The number of sent datagrams, set when the sender has stopped.
    sent: Arc<OnceLock<u64>>,
    receiver: JoinHandle<u64>,
    connects: JoinHandle<(u64, Vec<String>)>,
    stream: JoinHandle<(u32, Vec<String>)>,
}

/// Running traffic.
pub struct Load {
    stop: Arc<AtomicBool>,
    sender: JoinHandle<Vec<u64>>,
    lanes: Vec<Lane>,
}

impl Load {
    /// `rate` is the number of datagrams per second on each route. Each route also has one long connection
    /// and many short ones.
    pub fn start(routes: &[Route<'_>], rate: u64) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let lanes: Vec<Lane> = routes.iter().map(|route| Lane::open(route, &stop)).collect();
        let sockets: Vec<Arc<UdpSocket>> = lanes.iter().map(|lane| lane.socket.clone()).collect();
        let until = stop.clone();
        let sender = spawn(move || send(&sockets, rate, &until));
        Self { stop, sender, lanes }
    }

    pub fn finish(self) -> Vec<LossReport> {
        self.stop.store(true, Ordering::Relaxed);
        let sent = self.sender.join().expect("sender");
        for (lane, sent) in self.lanes.iter().zip(&sent) {
            lane.sent.set(*sent).expect("set only here");
        }
        let lanes = self.lanes.into_iter().zip(sent);
        lanes
            .map(|(lane, sent)| {
                let received = lane.receiver.join().expect("receiver");
                let (connects, mut failed) = lane.connects.join().expect("connects");
                let (again, broken) = lane.stream.join().expect("stream");
                failed.extend(broken);
                LossReport {
                    path: lane.name,
                    sent,
                    lost: sent - received,
                    connects,
                    failed,
                    again,
                }
            })
            .collect()
    }
}

impl Lane {
    fn open(route: &Route<'_>, stop: &Arc<AtomicBool>) -> Self {
        let socket = route.from.run(|| {
            let socket = UdpSocket::bind("0.0.0.0:0")?;
            socket.connect(route.to)?;
            std::io::Result::Ok(socket)
        });
        let socket = Arc::new(socket.expect("a socket"));
        enlarge_buffer(&socket);
        socket.set_read_timeout(Some(TIMEOUT)).expect("timeout");
        // Resolves the neighbours before the counting begins.
        for _ in 0..3 {
            socket.send(&u64::MAX.to_ne_bytes()).expect("send");
            assert_eq!(socket.recv(&mut [0; 64]).expect(route.name), 8);
        }
        let to = route.to;
        let space = route.from.name.clone();
        let stream = route.from.run(|| TcpStream::connect(to)).expect("connect");
        let first = stop.clone();
        let second = stop.clone();
        let sent = Arc::new(OnceLock::new());
        Self {
            name: route.name,
            receiver: {
                let socket = socket.clone();
                let sent = sent.clone();
                spawn(move || receive(&socket, &sent))
            },
            connects: spawn(move || {
                NetNs::enter(&space);
                connect(to, &first)
            }),
            stream: spawn(move || send_lines(stream, &second)),
            socket,
            sent,
        }
    }
}

/// Sends numbered datagrams on all sockets, paced each millisecond to match `rate`. Returns how many each
/// socket sent.
fn send(sockets: &[Arc<UdpSocket>], rate: u64, stop: &AtomicBool) -> Vec<u64> {
    let start = Datapath::now().expect("a clock");
    let mut sent = 0_u64;
    while !stop.load(Ordering::Relaxed) {
        let due = (Datapath::now().expect("a clock") - start).as_micros() as u64 * rate / 1_000_000;
        // On a busy machine, the sender can be many seconds behind.
        while sent < due && !stop.load(Ordering::Relaxed) {
            for socket in sockets {
                // An error here reports that the previous datagram was rejected. That datagram already counts
                // as lost.
                if socket.send(&sent.to_ne_bytes()).is_err() {
                    socket.send(&sent.to_ne_bytes()).expect("send");
                }
            }
            sent += 1;
        }
        sleep(Duration::from_millis(1));
    }
    vec![sent; sockets.len()]
}

/// Counts the different datagrams that come back. Returns when all have arrived, or after [`TIMEOUT`] of
/// silence at the end.
fn receive(socket: &UdpSocket, sent: &OnceLock<u64>) -> u64 {
    socket.set_read_timeout(Some(POLL_INTERVAL)).expect("timeout");
    let mut seen = std::collections::HashSet::new();
    let mut buffer = [0; 8];
    let mut silence = Duration::ZERO;
    while silence < TIMEOUT && sent.get() != Some(&(seen.len() as u64)) {
        match socket.recv(&mut buffer) {
            Ok(_) => {
                seen.insert(u64::from_ne_bytes(buffer));
            }
            Err(_) if sent.get().is_some() => silence += POLL_INTERVAL,
            Err(_) => {}
        }
    }
    seen.len() as u64
}

/// Opens short connections one after the other, each with one request and its response.
fn connect(to: SocketAddr, stop: &AtomicBool) -> (u64, Vec<String>) {
    let mut count = 0;
    let mut failed = Vec::new();
    while !stop.load(Ordering::Relaxed) {
        let start = Datapath::now().expect("a clock");
        let result = request(to);
        let elapsed = Datapath::now().expect("a clock") - start;
        count += 1;
        match result {
            // A delay without a retransmission comes from the scheduler.
            Ok((9, resent)) if resent == 0 || elapsed < LATE_THRESHOLD => {}
            Ok((length, resent)) => failed.push(format!(
                "{length} bytes after {elapsed:?} and {resent} retransmissions"
            )),
            Err(error) => failed.push(format!("{error} after {elapsed:?}")),
        }
        sleep(CONNECT_INTERVAL);
    }
    (count, failed)
}

/// Returns the length of the response, and the number of retransmitted segments.
fn request(to: SocketAddr) -> std::io::Result<(usize, u32)> {
    let mut stream = TcpStream::connect_timeout(&to, TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(b"question\n")?;
    let length = BufReader::new(&stream).read_line(&mut String::new())?;
    Ok((length, retransmitted(&stream)))
}

/// Sends a line every few milliseconds on one connection. Returns the number of retransmitted segments.
fn send_lines(stream: TcpStream, stop: &AtomicBool) -> (u32, Vec<String>) {
    stream.set_nodelay(true).expect("no delay");
    stream.set_read_timeout(Some(TIMEOUT)).expect("timeout");
    let mut lines = BufReader::new(stream);
    let mut broken = Vec::new();
    while !stop.load(Ordering::Relaxed) && broken.is_empty() {
        let mut line = String::new();
        let output = lines
            .get_mut()
            .write_all(b"line\n")
            .and_then(|()| lines.read_line(&mut line));
        if !matches!(output, Ok(5)) {
            broken.push(format!("the long connection: {output:?}"));
        }
        sleep(Duration::from_millis(2));
    }
    (retransmitted(lines.get_ref()), broken)
}

/// Waits until no other test fills the CPUs. A file lock works between threads, and between the processes of
/// nextest.
pub fn lock_cpus() -> std::fs::File {
    let file = std::fs::File::open("/proc/self/exe").expect("open this program");
    file.lock().expect("lock this program");
    file
}

/// Returns how many datagrams per second come back at the max send rate, summed over all routes.
pub fn capacity(routes: &[Route<'_>]) -> u64 {
    let time = Duration::from_millis(300);
    let mut rates = Vec::new();
    for route in routes {
        let socket = route.from.run(|| UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)));
        let socket = socket.expect("bind");
        enlarge_buffer(&socket);
        socket.connect(route.to).expect("connect");
        let start = Datapath::now().expect("a clock");
        let mut sent = 0_u64;
        let mut back = 0_u64;
        socket.set_nonblocking(true).expect("no waiting");
        while Datapath::now().expect("a clock") - start < time {
            // Keeps no more datagrams in flight than a kernel queue holds.
            if sent - back < 200 && socket.send(&sent.to_ne_bytes()).is_ok() {
                sent += 1;
            }
            if socket.recv(&mut [0; 64]).is_ok() {
                back += 1;
            }
        }
        let elapsed = (Datapath::now().expect("a clock") - start).as_secs_f64();
        rates.push(back as f64 / elapsed);
    }
    let mean = rates.iter().sum::<f64>() / rates.len() as f64;
    println!("capacity of each path alone: {rates:.0?} datagrams a second");
    mean as u64
}
