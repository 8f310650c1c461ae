//! Measures the time and the instructions that the eBPF programs need for each packet, with few and with many
//! services. `cargo xtask bench net` runs this and reads what it prints.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::time::Duration;

use aya::Ebpf;
use aya::maps::{Array, ProgramArray};
use aya::programs::{ProgramFd, SchedClassifier, TestRun, TestRunOptions};
use perf_event::Builder;
use perf_event::events::Hardware;
use skep_ebpf_common::{GATEWAY_MAC, endpoint_mac};
use skep_ebpf_loader::*;

use crate::lab::{CLIENT, Lab, Node, node_address, uplink_mac};
use crate::packets::{ACK, Frame, SYN, TCP};
use crate::workloads::{APP, INGRESS, ingress, published};

/// The range of client ports that the packets cycle through.
const PORTS: (u16, u16) = (1024, 65_023);
/// The number of flows that are opened before they are established. They must fit into the table of waiting
/// flows.
const OPENED: u16 = 4096;
const RUNS: u32 = 400_000;
const SMOKE_RUNS: u32 = 100;
const ROUNDS: usize = 7;
/// The numbers of additional services, which get no traffic.
const SERVICES: [u16; 4] = [10, 100, 1000, 10_000];
/// The number of tasks of each additional service.
const TASKS: u32 = 4;
/// Offsets of the ports in a frame.
const SOURCE_PORT: u32 = 34;
const DESTINATION_PORT: u32 = 36;

const HERE: Ipv4Addr = Ipv4Addr::new(10, 0, 1, 10);
const NEIGHBOUR: Ipv4Addr = Ipv4Addr::new(10, 0, 1, 11);
const FAR: Ipv4Addr = Ipv4Addr::new(10, 0, 1, 12);
/// These endpoints belong to no virtual IP, so they need no reverse translation.
const PLAIN: Ipv4Addr = Ipv4Addr::new(10, 0, 1, 13);
const PLAIN_FAR: Ipv4Addr = Ipv4Addr::new(10, 0, 1, 14);
const VIP_HERE: Ipv4Addr = Ipv4Addr::new(10, 0, 1, 2);
const VIP_FAR: Ipv4Addr = Ipv4Addr::new(10, 0, 1, 3);
const PORT_HERE: u16 = 80;
const PORT_FAR: u16 = 81;
/// A port with a table of rows, whose flows are established.
const PORT_ESTABLISHED: u16 = 82;
/// The port of the first of the other services.
const PORT_OTHERS: u16 = 10_000;

/// Returns `smoke` during `cargo xtask bench net --smoke`, and `full` otherwise.
fn size<T>(full: T, smoke: T) -> T {
    match std::env::var_os("SKEP_BENCH_SMOKE") {
        Some(_) => smoke,
        None => full,
    }
}

/// Packets of one kind.
struct Packets {
    name: &'static str,
    program: Program,
    ifindex: u32,
    frame: Frame,
    /// The offset of the port that varies.
    walk: u32,
    /// If set, the packets come from the other node, with this VNI.
    from_node: Option<u32>,
}

/// The cost of one run of a program.
struct Cost {
    ns: f64,
    /// `None` if this machine has no instruction counter.
    instructions: Option<f64>,
}

impl Cost {
    /// Measures `repeat` runs, and returns the cost of one.
    fn measure(repeat: u32, run: impl FnOnce() -> Duration) -> Self {
        let mut counter = Builder::new(Hardware::INSTRUCTIONS).include_kernel().build().ok();
        if let Some(counter) = &mut counter {
            counter.enable().expect("a counter starts");
        }
        let elapsed = run();
        let counted = counter.map(|mut counter| counter.read().expect("read the counter"));
        Self {
            ns: elapsed.as_secs_f64() * 1e9,
            instructions: counted.map(|count| count as f64 / f64::from(repeat)),
        }
    }

    fn minus(&self, other: &Self) -> Self {
        let both = self.instructions.zip(other.instructions);
        Self {
            ns: self.ns - other.ns,
            instructions: both.map(|(all, part)| all - part),
        }
    }
}

/// One node's programs, and the program that calls them in a loop.
struct Bench {
    lab: Lab,
    repeat: Ebpf,
    programs: BTreeMap<&'static str, ProgramFd>,
}

impl Bench {
    fn new(services: u16) -> Self {
        let mut lab = Lab::with_flows(1 << 18);
        lab.network(APP, "10.0.0.0/8", false);
        lab.network(INGRESS, "10.255.0.0/16", true);
        lab.container(0, &[(APP, HERE)]);
        lab.container(0, &[(APP, NEIGHBOUR), (INGRESS, ingress(10))]);
        lab.container(0, &[(APP, PLAIN)]);
        let tables = tables(&lab, services);
        let report = lab.nodes[0].with(|d| d.sync(&tables)).expect("sync");
        assert!(
            report.refused.is_empty() && report.failed.is_empty(),
            "{report:?}"
        );
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../target/ebpf/skep-repeat.o");
        let mut repeat = Ebpf::load_file(path).expect("`cargo xtask build-ebpf` makes it");
        let mut programs = programs_of(&lab.nodes[0]);
        for name in ["repeat", "nothing"] {
            let program: &mut SchedClassifier = repeat.program_mut(name).expect(name).try_into().expect(name);
            program.load().expect(name);
            let copy = program.fd().expect(name).try_clone().expect(name);
            programs.insert(name, copy);
        }
        Self {
            lab,
            repeat,
            programs,
        }
    }

    fn set<T: aya::Pod>(&mut self, map: &str, value: T) {
        let mut array: Array<_, T> = self.repeat.map_mut(map).expect(map).try_into().expect(map);
        array.set(0, &value, 0).expect(map);
    }

    /// Returns the mean cost of `repeat` runs of a program, over a range of ports.
    fn run(&mut self, program: &'static str, packets: &Packets, ports: (u16, u16), repeat: u32) -> Cost {
        let bytes = packets.frame.bytes();
        let mut headers = [0_u8; 64];
        headers[..54].copy_from_slice(&bytes[..54]);
        self.set("HEADERS", headers);
        let first = u32::from(ports.0);
        let last = u32::from(ports.1);
        self.set("WALK", [first, first, last, packets.walk]);
        let peer = u32::from(node_address(2));
        self.set("TUNNEL", packets.from_node.map_or([0, 0], |vni| [vni, peer]));
        let mut slot: ProgramArray<_> = self
            .repeat
            .map_mut("PROGRAM")
            .expect("map")
            .try_into()
            .expect("map");
        slot.set(0, &self.programs[program], 0)
            .expect("a program of the same kind");
        let mut context = [0_u8; 192];
        context[40..44].copy_from_slice(&packets.ifindex.to_ne_bytes());
        let options = TestRunOptions {
            data_in: Some(&bytes),
            ctx_in: Some(&context),
            repeat,
            ..TestRunOptions::default()
        };
        let Self {
            lab, repeat: object, ..
        } = self;
        let program: &mut SchedClassifier = object.program_mut("repeat").expect("it").try_into().expect("it");
        // Interface indexes refer to the caller's namespace.
        lab.nodes[0]
            .space
            .run(|| Cost::measure(repeat, || program.test_run(options).expect("a test run").duration))
    }

    /// Also checks that every packet is forwarded. Otherwise, another code path would be measured.
    fn sent(&mut self, packets: &Packets, ports: (u16, u16), repeat: u32) -> Cost {
        let counted = |bench: &mut Self| bench.lab.nodes[0].with(|d| d.counters()).expect("counters");
        let before = counted(self);
        let cost = self.run(packets.program.name(), packets, ports, repeat);
        let after = counted(self);
        let drops = self.lab.nodes[0].with(|d| d.drops()).expect("drops");
        assert_eq!(
            after.redirected - before.redirected,
            u64::from(repeat),
            "{}: {drops:?}",
            packets.name
        );
        cost
    }

    /// What a packet costs in the program itself.
    fn cost(&mut self, packets: &Packets) -> Cost {
        let own = self.run("nothing", packets, PORTS, size(RUNS, SMOKE_RUNS));
        let all = self.sent(packets, PORTS, size(RUNS, SMOKE_RUNS));
        all.minus(&own)
    }

    /// Establishes a flow from every client port: the client calls a service, the task replies, and the
    /// client sends once more.
    fn establish(&mut self, call: &Packets, response: &Packets) {
        let open = Packets {
            frame: Frame {
                flags: SYN,
                ..call.frame.clone()
            },
            ..*call
        };
        for first in (PORTS.0..=PORTS.1).step_by(usize::from(OPENED)) {
            let last = first.saturating_add(OPENED - 1).min(PORTS.1);
            let count = u32::from(last - first) + 1;
            for packets in [&open, response, call] {
                self.sent(packets, (first, last), count);
            }
        }
    }
}

/// Completes one handshake for the client of the published ports, from a port that is not measured. Tens of
/// thousands of new flows count as a flood, in which unknown clients must send their first packet twice.
fn introduce(bench: &mut Bench, open: &Packets) {
    const PORT: u16 = PORTS.1 + 1;
    let response = accept(&bench.lab, 80);
    let finish = Packets {
        frame: Frame {
            flags: ACK,
            ..open.frame.clone()
        },
        ..*open
    };
    for packets in [open, &response, &finish] {
        bench.sent(packets, (PORT, PORT), 1);
    }
}

/// The SYN-ACK that the local task of the published ports sends from this port.
fn accept(lab: &Lab, source_port: u16) -> Packets {
    let task = lab.containers[1].endpoints[1].local.expect("a local endpoint");
    Packets {
        name: "reply",
        program: Program::Container,
        ifindex: task.ifindex,
        frame: Frame {
            source_port,
            ..frame(ingress(10), CLIENT, 0, SYN | ACK)
        },
        walk: DESTINATION_PORT,
        from_node: None,
    }
}

/// A node's programs by name.
fn programs_of(node: &Node) -> BTreeMap<&'static str, ProgramFd> {
    let mut found = BTreeMap::new();
    for info in node.programs() {
        let name = Program::ALL.iter().map(|program| program.name());
        let name = name.into_iter().find(|name| info.name_as_str() == Some(*name));
        if let Some(name) = name {
            found.insert(name, info.fd().expect("a program"));
        }
    }
    assert_eq!(found.len(), Program::ALL.len(), "{found:?}");
    found
}

/// Builds the node's tables: two services and three ports that get traffic, a second node, and `services`
/// additional services. Each of these has a virtual IP, a published port, and tasks on the second node.
fn tables(lab: &Lab, services: u16) -> Tables {
    let mut tables = lab.tables_of(0);
    let far = |vni, address| EndpointEntry {
        vni,
        address: IpAddr::V4(address),
        node: 2,
        local: None,
    };
    let service = |vip, task| ServiceEntry {
        vni: APP,
        vip: IpAddr::V4(vip),
        backends: vec![IpAddr::V4(task)],
        prefers_local: false,
    };
    let first = tables.nodes[0].clone();
    tables.nodes.push(NodeEntry {
        index: 2,
        underlay: IpAddr::V4(node_address(2)),
        ..first
    });
    tables
        .endpoints
        .extend([far(APP, FAR), far(APP, PLAIN_FAR), far(INGRESS, ingress(11))]);
    tables.services = vec![service(VIP_HERE, NEIGHBOUR), service(VIP_FAR, FAR)];
    let mut established = published(PORT_ESTABLISHED, [(ingress(10), 1), (ingress(11), 2)]);
    established.target_port = PORT_ESTABLISHED;
    std::sync::Arc::make_mut(&mut established.tasks)[1].draining = true;
    tables.published = vec![
        established,
        published(PORT_HERE, [(ingress(10), 1)]),
        published(PORT_FAR, [(ingress(11), 2)]),
    ];
    for number in 0..services {
        let task = |of: u8, at: u32| {
            let [high, low] = (u32::from(number) * TASKS + at).to_be_bytes()[2..] else {
                unreachable!("two bytes");
            };
            Ipv4Addr::new(10, of, high, low)
        };
        let vip = Ipv4Addr::new(10, 30, (number >> 8) as u8, number as u8);
        let tasks: Vec<Ipv4Addr> = (0..TASKS).map(|at| task(20, at)).collect();
        tables.endpoints.extend(tasks.iter().map(|task| far(APP, *task)));
        tables.services.push(ServiceEntry {
            backends: tasks.iter().map(|task| IpAddr::V4(*task)).collect(),
            ..service(vip, FAR)
        });
        let inside: Vec<(Ipv4Addr, u32)> = (0..TASKS).map(|at| (task(40, at), 2)).collect();
        tables
            .endpoints
            .extend(inside.iter().map(|(task, _)| far(INGRESS, *task)));
        tables.published.push(PublishedEntry {
            rows_log2: 6,
            ..published(PORT_OTHERS + number, inside)
        });
    }
    tables
}

fn frame(source: Ipv4Addr, destination: Ipv4Addr, destination_port: u16, flags: u8) -> Frame {
    Frame {
        source_mac: endpoint_mac(u32::from_ne_bytes(source.octets())),
        destination_mac: GATEWAY_MAC,
        protocol: TCP,
        source,
        destination,
        source_port: 0,
        destination_port,
        flags,
        dont_fragment: true,
        payload: vec![0; 64],
    }
}

/// Returns all kinds of packets, for the interfaces of this lab.
fn kinds(lab: &Lab) -> Vec<Packets> {
    let veth = |container: usize| {
        let local = lab.containers[container].endpoints[0].local;
        local.expect("a local endpoint").ifindex
    };
    let from_container = |name, container, from, to| Packets {
        name,
        program: Program::Container,
        ifindex: veth(container),
        frame: frame(from, to, 80, ACK),
        walk: SOURCE_PORT,
        from_node: None,
    };
    let from_uplink = |name, port, flags| Packets {
        name,
        program: Program::Uplink,
        ifindex: lab.nodes[0].uplink,
        frame: Frame {
            destination_mac: uplink_mac(1),
            ..frame(CLIENT, node_address(1), port, flags)
        },
        walk: SOURCE_PORT,
        from_node: None,
    };
    vec![
        from_container("container to container", 2, PLAIN, HERE),
        from_container("container to another node", 2, PLAIN, PLAIN_FAR),
        from_container("container to VIP, task here", 0, HERE, VIP_HERE),
        from_container("container to VIP, task elsewhere", 0, HERE, VIP_FAR),
        Packets {
            program: Program::Overlay,
            ifindex: lab.nodes[0].config.vxlan_ifindex,
            from_node: Some(APP),
            ..from_container("another node to container", 2, PLAIN_FAR, PLAIN)
        },
        from_uplink("new flow, task elsewhere", PORT_FAR, SYN),
        from_uplink("new flow, task here", PORT_HERE, SYN),
        from_uplink("established flow, task elsewhere", PORT_OTHERS, ACK),
        from_uplink("established flow, task here", PORT_ESTABLISHED, ACK),
    ]
}

/// Returns the replies of the tasks behind the two VIPs.
fn vip_replies(lab: &Lab) -> [Packets; 2] {
    let reply = |task, program, ifindex, from_node| Packets {
        name: "reply",
        program,
        ifindex,
        frame: Frame {
            source_port: 80,
            ..frame(task, HERE, 0, SYN | ACK)
        },
        walk: DESTINATION_PORT,
        from_node,
    };
    let neighbour = lab.containers[1].endpoints[0].local.expect("a local endpoint");
    let vxlan = lab.nodes[0].config.vxlan_ifindex;
    [
        reply(NEIGHBOUR, Program::Container, neighbour.ifindex, None),
        reply(FAR, Program::Overlay, vxlan, Some(APP)),
    ]
}

#[test]
#[ignore = "a measurement of half a minute: `cargo xtask bench net` reads it"]
fn packet_cost() {
    let services = SERVICES.into_iter().take(size(SERVICES.len(), 1));
    let mut benches: Vec<Bench> = services.map(Bench::new).collect();
    for bench in &mut benches {
        let kinds = kinds(&bench.lab);
        let replies = vip_replies(&bench.lab);
        bench.establish(&kinds[2], &replies[0]);
        bench.establish(&kinds[3], &replies[1]);
        introduce(bench, &kinds[6]);
        bench.establish(&kinds[8], &accept(&bench.lab, PORT_ESTABLISHED));
    }
    for round in 0..size(ROUNDS, 1) {
        for (bench, services) in benches.iter_mut().zip(SERVICES) {
            for packets in kinds(&bench.lab) {
                let Cost { ns, instructions } = bench.cost(&packets);
                let instructions = instructions.map_or("null".to_string(), |count| format!("{count:.1}"));
                println!(
                    "{{\"round\":{round},\"services\":{services},\"program\":\"{}\",\"packets\":\"{}\",\"ns\":{ns:.1},\"instructions\":{instructions}}}",
                    packets.program.name(),
                    packets.name
                );
            }
        }
    }
}

const WATCHED: u32 = 100_000;

#[test]
#[ignore = "a measurement of a minute: `cargo xtask bench net` reads it"]
fn flow_monitor_cost() {
    let mut bench = Bench::new(SERVICES[0]);
    let kinds = kinds(&bench.lab);
    let replies = vip_replies(&bench.lab);
    bench.establish(&kinds[2], &replies[0]);
    bench.establish(&kinds[3], &replies[1]);
    introduce(&mut bench, &kinds[6]);
    for packets in &kinds {
        for _ in 0..size(5 * ROUNDS, 1) {
            let unwatched = bench.sent(packets, PORTS, size(WATCHED, SMOKE_RUNS)).ns;
            let watch = bench.lab.nodes[0].with(|d| d.watch()).expect("a watch");
            let watched = bench.sent(packets, PORTS, size(WATCHED, SMOKE_RUNS)).ns;
            drop(watch);
            println!(
                "{{\"packets\":\"{}\",\"unwatched\":{unwatched:.1},\"watched\":{watched:.1}}}",
                packets.name
            );
        }
    }
}
