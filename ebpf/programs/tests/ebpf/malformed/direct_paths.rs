//! Compares random packets with the reference while a direct path is open. The other node's packets arrive in
//! both forms.

use skep_ebpf_loader::*;

use super::{Entry, SeededRng, allowed, fits, frame, run};
use crate::direct_paths::lab;
use crate::fast_path::encapsulated;
use crate::lab::{CLIENT, node_address, uplink_mac};
use crate::reference::Reference;
use crate::single_packets::{FAR, HERE, container_frame};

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
    let mut rng = SeededRng(1);
    let mut delivered = [0; 2];
    lab.nodes[0].with(|datapath| {
        for _ in 0..ROUNDS {
            let segment = rng.pick(&[0, 0, 0, 0, 500, 1460]);
            for entry in [&container, &client] {
                let bytes = frame(&mut rng, entry);
                let verdicts = allowed(&mut reference, entry, &bytes, segment).into_iter();
                let verdicts: Vec<Verdict> = verdicts
                    .map(|verdict| reference.with_direct_path(verdict, &bytes, segment))
                    .collect();
                check(datapath, entry, &bytes, segment, &verdicts);
            }
            let bytes = frame(&mut rng, &peer);
            let Some((vni, verdicts)) = reference.overlay(&bytes) else {
                continue;
            };
            // The test may have corrupted the MAC addresses.
            let is_direct = bytes[..12] == [uplink_mac(1), uplink_mac(2)].concat()[..];
            if is_direct && !Reference::looks_like_vxlan(&bytes) {
                delivered[0] += check(datapath, &peer, &bytes, segment, &verdicts);
            }
            let inner = [&GATEWAY_MAC[..], &GATEWAY_MAC[..], &bytes[12..]].concat();
            let outer = encapsulated(vni, node_address(2), &inner);
            // The fast path leaves some packets to the VXLAN device.
            let verdicts = [&verdicts[..], &[Verdict::Pass][..]].concat();
            delivered[1] += check(datapath, &peer, &outer, segment, &verdicts);
        }
    });
    assert!(delivered.iter().all(|count| *count > ROUNDS / 4), "{delivered:?}");
}

/// Returns 1 if the frame was redirected.
fn check(datapath: &mut Datapath, entry: &Entry, bytes: &[u8], segment: u32, allowed: &[Verdict]) -> u32 {
    let outcome = run(datapath, entry, bytes, segment);
    assert!(
        fits(&outcome) && allowed.contains(&outcome.verdict),
        "{:?}, segments of {segment}: {outcome:?}, not {allowed:?}\n{bytes:02x?}",
        entry.program
    );
    u32::from(matches!(outcome.verdict, Verdict::Redirect { .. }))
}
