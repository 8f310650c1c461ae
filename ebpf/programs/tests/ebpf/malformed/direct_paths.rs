//! Compares random packets with the reference while a direct path is open. The other node's packets arrive in
//! both forms: those of its containers, and the routing mesh's requests and replies.

use skep_ebpf_loader::*;

use super::{Entry, SeededRng, allowed, fits, frame, run};
use crate::direct_paths::lab;
use crate::fast_path::encapsulated;
use crate::lab::{CLIENT, node_address, uplink_mac};
use crate::reference::Reference;
use crate::single_packets::{FAR, HERE, OUTSIDE, TASK, container_frame};

const ROUNDS: u32 = 5000;

#[test]
fn both_forms_match_the_reference() {
    let mut lab = lab();
    let mut reference = Reference::new(&lab);
    let container = Entry {
        program: Program::Container,
        ifindex: lab.containers[0].endpoints[0].local.expect("local").ifindex,
        source: HERE,
        source_mac: container_frame(HERE, FAR, 0, 0).source_mac,
        destination_mac: GATEWAY_MAC,
        usual: Some(FAR),
    };
    let client = Entry {
        program: Program::Uplink,
        ifindex: lab.nodes[0].uplink,
        source: CLIENT,
        source_mac: [2, 9, 9, 9, 9, 9],
        destination_mac: uplink_mac(1),
        usual: Some(node_address(1)),
    };
    let peer = Entry {
        source: FAR,
        source_mac: uplink_mac(2),
        usual: Some(HERE),
        ..client
    };
    let task = Entry {
        ifindex: lab.containers[1].endpoints[1].local.expect("local").ifindex,
        source: TASK,
        source_mac: container_frame(TASK, OUTSIDE, 0, 0).source_mac,
        usual: Some(OUTSIDE),
        ..container
    };
    let mesh_request = Entry {
        source: OUTSIDE,
        usual: Some(node_address(2)),
        ..peer
    };
    let mesh_reply = Entry {
        source: node_address(1),
        usual: Some(CLIENT),
        ..peer
    };
    let mut rng = SeededRng(1);
    let mut sent = [0; 3];
    let mut received = [[0; 2]; 3];
    lab.nodes[0].with(|datapath| {
        for _ in 0..ROUNDS {
            let segment = rng.pick(&[0, 0, 0, 0, 500, 1460]);
            for (entry, count) in [&container, &client, &task].into_iter().zip(&mut sent) {
                let bytes = frame(&mut rng, entry);
                let verdicts = allowed(&mut reference, entry, &bytes, segment).into_iter();
                let verdicts: Vec<Verdict> = verdicts
                    .map(|verdict| reference.with_direct_path(verdict, &bytes, segment))
                    .collect();
                let verdict = check(datapath, entry, &bytes, segment, &verdicts);
                *count += u32::from(is_sent_directly(verdict));
            }
            for (entry, counts) in [&peer, &mesh_request, &mesh_reply].into_iter().zip(&mut received) {
                let bytes = frame(&mut rng, entry);
                let Some((tunnel, verdicts)) = reference.peer(&bytes, segment) else {
                    continue;
                };
                // The test may have corrupted the MAC addresses.
                let is_direct = bytes[..12] == [uplink_mac(1), uplink_mac(2)].concat()[..];
                if is_direct && !Reference::looks_like_vxlan(&bytes) {
                    counts[0] += u32::from(is_delivered(check(datapath, entry, &bytes, segment, &verdicts)));
                }
                let inner = [&tunnel.macs.0[..], &tunnel.macs.1[..], &bytes[12..]].concat();
                let outer = encapsulated(tunnel.vni, node_address(2), &inner);
                // The fast path leaves some packets to the VXLAN device.
                let verdicts = [&verdicts[..], &[Verdict::Pass][..]].concat();
                counts[1] += u32::from(is_delivered(check(datapath, entry, &outer, segment, &verdicts)));
            }
        }
    });
    assert!(sent.iter().all(|count| *count > 0), "{sent:?}");
    // Few random requests are for a port with a local task, and few replies are from a published port.
    for (counts, min) in received.into_iter().zip([ROUNDS / 4, ROUNDS / 500, ROUNDS / 20]) {
        assert!(counts.iter().all(|count| *count > min), "{received:?}");
    }
}

fn is_sent_directly(verdict: Verdict) -> bool {
    matches!(verdict, Verdict::Redirect { how: Redirect::Plain, remote, .. } if remote != 0)
}

/// Whether the packet went to a container or to a client.
fn is_delivered(verdict: Verdict) -> bool {
    matches!(verdict, Verdict::Redirect { remote: 0, .. })
}

fn check(datapath: &mut Datapath, entry: &Entry, bytes: &[u8], segment: u32, allowed: &[Verdict]) -> Verdict {
    let outcome = run(datapath, entry, bytes, segment);
    assert!(
        fits(&outcome) && allowed.contains(&outcome.verdict),
        "{:?}, segments of {segment}: {outcome:?}, not {allowed:?}\n{bytes:02x?}",
        entry.program
    );
    outcome.verdict
}
