//! Tests a flood of new UDP flows from one sender. Flows of other senders must survive the flood while they
//! wait for their first reply.

use std::net::{Ipv4Addr, UdpSocket};

use skep_ebpf_loader::*;

use crate::flow_table_pressure::PORT;
use crate::lab::{Lab, node_address, uplink_mac};
use crate::packets::{Frame, UDP};
use crate::workloads::*;

/// The address of the sender that floods. The lab's client has it, too.
const BUSY: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 101);

/// Opens many times more flows from [`BUSY`] than the flow tables hold. No task replies.
fn flood(lab: &mut Lab) {
    let uplink = lab.nodes[0].uplink;
    lab.nodes[0].with(|datapath| {
        for source_port in 10_000..26_000 {
            let frame = Frame {
                source_mac: [2, 0xbb, 0, 0, 0, 1],
                destination_mac: uplink_mac(1),
                protocol: UDP,
                source: BUSY,
                destination: node_address(1),
                source_port,
                destination_port: PORT,
                flags: 0,
                dont_fragment: true,
                payload: Vec::new(),
            };
            let packet = TestPacket {
                bytes: &frame.bytes(),
                ifindex: uplink,
                segment_size: 0,
                repeat: 1,
            };
            let verdict = datapath.test_run(Program::Uplink, &packet).expect("run").verdict;
            assert!(matches!(verdict, Verdict::Redirect { .. }), "{verdict:?}");
        }
    });
}

#[test]
fn slow_first_reply_survives_flood_from_another_sender() {
    let mut lab = Lab::with_flows(8192);
    lab.network(INGRESS, "10.255.0.0/24", true);
    lab.container(0, &[(INGRESS, ingress(10))]);
    lab.tables.published.push(PublishedEntry {
        protocol: Protocol::Udp,
        ..published(PORT, [(ingress(10), 1)])
    });
    lab.sync();
    lab.client.ip(&format!("address add {BUSY}/24 dev eth0"));
    let task = lab.containers[0].space.run(|| UdpSocket::bind("0.0.0.0:80"));
    let task = task.expect("bind");
    task.set_read_timeout(Some(IO_TIMEOUT)).expect("timeout");
    let send_request = |lab: &Lab, address: Ipv4Addr| {
        let client = lab.client.run(|| UdpSocket::bind((address, 0))).expect("bind");
        client.set_read_timeout(Some(IO_TIMEOUT)).expect("timeout");
        client.connect((node_address(1), PORT)).expect("connect");
        client.send(b"?").expect("send");
        let (_, seen) = task.recv_from(&mut [0; 1]).expect("the task receives");
        (client, seen)
    };

    let waiting = send_request(&lab, crate::lab::CLIENT);
    flood(&mut lab);
    // The busy sender may be a proxy, so it is still served.
    let busy = [(); 200].map(|()| send_request(&lab, BUSY));
    for (client, seen) in [&waiting].into_iter().chain(&busy) {
        task.send_to(b"!", seen).expect("reply");
        let received = client.recv(&mut [0; 1]);
        received.unwrap_or_else(|error| panic!("{seen} got no response: {error}"));
    }

    // A second datagram makes a flow established, and leaves no copy behind.
    let usage = |lab: &mut Lab| lab.nodes[0].with(|d| d.flow_tables()?.usage()).expect("usage");
    let before = usage(&mut lab);
    for (client, _) in &busy {
        client.send(b"?").expect("send again");
        task.recv_from(&mut [0; 1]).expect("the task receives again");
    }
    let after = usage(&mut lab);
    assert_eq!(after.established.used, 200);
    assert_eq!(after.finished.used, before.finished.used - 200);
}
