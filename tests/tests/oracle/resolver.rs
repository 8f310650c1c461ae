//! Sends generated DNS queries to a validating unbound: directly, through Docker's resolver and through
//! Skep's. A task in Skep must get the same bytes as a direct client.

mod direct_path;
mod queries;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use nix::sched::{CloneFlags, setns};
use nix::sys::socket::{setsockopt, sockopt};
use skep_tests::client::Background;
use skep_tests::network::OUTSIDE_ADDRESS;
use skep_tests::{Cluster, Node, until};

pub use self::direct_path::compare_on_direct_path;
use self::queries::{AD, Query, address_query, generate};
use super::random::Random;
use super::side::Side;
use super::{Fixture, SETTLE_TIMEOUT};

const UNBOUND: &str = include_str!("resolver/unbound.sh");
const SEED: u64 = 1;
const QUERIES: u16 = 1000;
/// The number of simultaneous queries that Docker allows a container.
const BURST: u16 = 1024;
const MAX_REPORTED_ERRORS: usize = 4;
const TIMEOUT: Duration = Duration::from_secs(20);
const EMBEDDED_RESOLVER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);

/// A name server, and the network namespace from which it is queried.
struct Resolver {
    namespace: String,
    address: Ipv4Addr,
}

/// A task's resolver, and the node's name server as a client outside the swarm reaches it.
struct Resolvers {
    task: Resolver,
    direct: Resolver,
}

pub fn compare(fixture: &Fixture) -> Result<()> {
    let compared = fixture.both(start_task).and_then(|(swarm, skep)| {
        burst_is_forwarded_at_once(&skep).context("simultaneous queries")?;
        let _servers = (
            start_unbound(&fixture.swarm.cluster, &swarm)?,
            start_unbound(&fixture.skep.cluster, &skep)?,
        );
        compare_generated_queries(&swarm, &skep)
    });
    compared.and(fixture.both(Side::clean).map(drop))
}

fn start_task(side: &Side) -> Result<Resolvers> {
    let node = side.cluster.node(1);
    node.docker_ok(&["network", "create", "--driver", "overlay", "lookups"])?;
    let create = "service create --detach --no-resolve-image --stop-grace-period 0s --endpoint-mode dnsrr \
                  --name asker --network lookups skep-test";
    node.docker_ok(&Vec::from_iter(create.split(' ')))?;
    let (task, _) = until("the task's own name", SETTLE_TIMEOUT, || {
        let id = node.docker_ok(&["ps", "--quiet", "--filter", "name=asker"])?;
        node.docker_ok(&["exec", &id, "skep-testbox", "resolve", "tasks.asker"])?;
        Resolver::in_container(node, &id, EMBEDDED_RESOLVER).map(Some)
    })?;
    let direct = Resolver {
        namespace: side.cluster.client.space().netns(),
        address: OUTSIDE_ADDRESS,
    };
    Ok(Resolvers { task, direct })
}

fn start_unbound(cluster: &Cluster, resolvers: &Resolvers) -> Result<Background> {
    let directory = cluster.logs().join("unbound");
    std::fs::create_dir_all(&directory)?;
    let (directory, address) = (directory.to_string_lossy(), OUTSIDE_ADDRESS.to_string());
    let server = cluster
        .client
        .start_program(&["sh", "-c", UNBOUND, "sh", &directory, &address])?;
    until("a response of unbound", SETTLE_TIMEOUT, || {
        resolvers
            .direct
            .exchange(&address_query(0, "www.signed.example"))
            .map(Some)
    })?;
    Ok(server)
}

fn compare_generated_queries(swarm: &Resolvers, skep: &Resolvers) -> Result<()> {
    let mut random = Random::new(SEED);
    let mut seen = BTreeSet::new();
    let mut docker_errors = Vec::new();
    for id in 0..QUERIES {
        let query = generate(id, &mut random);
        let context = |name: &str| format!("{name}, query {id}: {query:02x?}");
        let response = skep.agreed_response(&query, usize::MAX);
        let response = response.with_context(|| context("Skep"))?;
        // Docker encodes messages again, and rejects or ignores some exotic ones. So compare only its header:
        // the flags, the response code and the numbers of records.
        if !query.is_exotic
            && docker_errors.len() < MAX_REPORTED_ERRORS
            && let Err(error) = swarm.agreed_response(&query, 12)
        {
            docker_errors.push(format!("{}: {error:#}", context("Docker")));
        }
        seen.extend(features(&query, &response));
    }
    let all = "AD FORMERR NOERROR NXDOMAIN REFUSED RRSIG SERVFAIL TC large-TCP large-UDP";
    ensure!(
        seen == all.split(' ').collect(),
        "the responses had only {seen:?}"
    );
    ensure!(docker_errors.is_empty(), "{}", docker_errors.join("\n"));
    Ok(())
}

/// Names the features of a response that the generated queries must cover.
fn features(query: &Query, response: &[u8]) -> impl Iterator<Item = &'static str> + use<> {
    let flags = u16::from_be_bytes([response[2], response[3]]);
    let code = flags & 0xf;
    // The type and class of a signature, then its TTL.
    let has_signature = response
        .windows(8)
        .any(|bytes| bytes == b"\0\x2e\0\x01\0\0\x0e\x10");
    let all = [
        ("AD", flags & AD != 0),
        ("TC", flags & 0x0200 != 0),
        ("RRSIG", has_signature),
        ("NOERROR", code == 0),
        ("FORMERR", code == 1),
        ("SERVFAIL", code == 2),
        ("NXDOMAIN", code == 3),
        ("REFUSED", code == 5),
        ("large-UDP", !query.over_tcp && response.len() > 1500),
        ("large-TCP", query.over_tcp && response.len() > 4096),
    ];
    all.into_iter()
        .filter_map(|(name, is_present)| is_present.then_some(name))
}

/// The upstream server responds only once it has all queries, so they must all be pending together.
fn burst_is_forwarded_at_once(resolvers: &Resolvers) -> Result<()> {
    let upstream = resolvers
        .direct
        .inside(|| udp_socket((OUTSIDE_ADDRESS, 53).into()))?;
    let client = resolvers
        .task
        .inside(|| udp_socket((Ipv4Addr::UNSPECIFIED, 0).into()))?;
    for id in 0..BURST {
        let query = address_query(id, &format!("n{id}.burst.example"));
        client.send_to(&query.bytes, (EMBEDDED_RESOLVER, 53))?;
    }
    let mut buffer = [0; 512];
    let mut pending = BTreeMap::new();
    while pending.len() < usize::from(BURST) {
        let received = upstream.recv_from(&mut buffer);
        let (length, sender) = received.with_context(|| format!("{} arrived", pending.len()))?;
        let query = &buffer[..length];
        if query.windows(5).any(|label| label == b"burst") {
            pending.insert(query[2..].to_vec(), (query.to_vec(), sender));
        }
    }
    for (mut response, sender) in pending.into_values() {
        response[2] |= 0x80;
        upstream.send_to(&response, sender)?;
    }
    for count in 0..BURST {
        client
            .recv(&mut buffer)
            .with_context(|| format!("{count} responses"))?;
        ensure!(
            buffer[3] == 0,
            "response code {} after {count} responses",
            buffer[3] & 0xf
        );
    }
    Ok(())
}

impl Resolvers {
    /// Returns the task's response if its first `length` bytes equal those of a direct response. Tries
    /// several times, because unbound's response can change when it enters or leaves unbound's cache.
    fn agreed_response(&self, query: &Query, length: usize) -> Result<Vec<u8>> {
        let mut differences = Vec::new();
        for _ in 0..3 {
            let direct = self.direct.exchange(query).context("direct")?;
            let forwarded = self.task.exchange(query).context("in the task")?;
            if direct.iter().take(length).eq(forwarded.iter().take(length)) {
                return Ok(forwarded);
            }
            differences.push(format!("direct: {direct:02x?}\ntask:   {forwarded:02x?}"));
        }
        bail!("the responses differ:\n{}", differences.join("\n"))
    }
}

/// The path of a container's network namespace on its node.
fn sandbox_key(node: &Node, container: &str) -> Result<String> {
    node.docker_ok(&[
        "inspect",
        "--format",
        "{{.NetworkSettings.SandboxKey}}",
        container,
    ])
}

impl Resolver {
    fn in_container(node: &Node, container: &str, address: Ipv4Addr) -> Result<Self> {
        let pid = node.space()?.init().pid;
        // `/var/run` is an absolute link, which would lead out of the node.
        let path = sandbox_key(node, container)?.replace("/var/run/", "/run/");
        Ok(Self {
            namespace: format!("/proc/{pid}/root{path}"),
            address,
        })
    }

    fn exchange(&self, query: &Query) -> Result<Vec<u8>> {
        let server = SocketAddr::from((self.address, 53));
        self.inside(|| {
            if query.over_tcp {
                exchange_tcp(server, &query.bytes)
            } else {
                exchange_udp(server, &query.bytes)
            }
        })
    }

    /// Runs `work` on a thread in the network namespace.
    fn inside<T: Send>(&self, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        let namespace = File::open(&self.namespace).with_context(|| format!("open {}", self.namespace))?;
        let enter_and_work = || {
            setns(&namespace, CloneFlags::CLONE_NEWNET).context("enter the namespace")?;
            work()
        };
        thread::scope(|scope| scope.spawn(enter_and_work).join())
            .map_err(|_| anyhow!("the thread panicked"))?
    }
}

/// Binds a socket that can hold a whole burst.
fn udp_socket(address: SocketAddr) -> Result<UdpSocket> {
    let socket = UdpSocket::bind(address)?;
    setsockopt(&socket, sockopt::RcvBufForce, &(8 << 20))?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    Ok(socket)
}

fn exchange_udp(server: SocketAddr, query: &[u8]) -> Result<Vec<u8>> {
    let socket = udp_socket((Ipv4Addr::UNSPECIFIED, 0).into())?;
    socket.connect(server)?;
    socket.send(query)?;
    let mut response = vec![0; usize::from(u16::MAX)];
    let length = socket.recv(&mut response)?;
    response.truncate(length);
    Ok(response)
}

fn exchange_tcp(server: SocketAddr, query: &[u8]) -> Result<Vec<u8>> {
    let mut stream = TcpStream::connect_timeout(&server, TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(&[&u16::try_from(query.len())?.to_be_bytes(), query].concat())?;
    let mut length = [0; 2];
    stream.read_exact(&mut length)?;
    let mut response = vec![0; usize::from(u16::from_be_bytes(length))];
    stream.read_exact(&mut response)?;
    Ok(response)
}
