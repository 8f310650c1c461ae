//! Tests which task gets a connection to a virtual IP, with IPv4 and IPv6.

use std::net::{IpAddr, Ipv6Addr};

use skep_ebpf_loader::*;

use crate::lab::Lab;
use crate::workloads::{APP, app, fetch, serve};

const VIP: u8 = 2;
const CLIENT: u8 = 10;
/// The tasks on the client's node, and those on the other node.
const LOCAL: [u8; 2] = [11, 12];
const REMOTE: [u8; 2] = [13, 14];

fn app_v6(last: u8) -> Ipv6Addr {
    Ipv6Addr::new(0xfd00, 1, 0, 0, 0, 0, 0, last.into())
}

fn both_families(last: u8) -> [IpAddr; 2] {
    [app(last).into(), app_v6(last).into()]
}

/// Each task responds with the last byte of its address.
fn lab() -> Lab {
    let mut lab = Lab::new(2);
    lab.network(APP, "10.0.1.0/24", false);
    lab.network(APP, "fd00:1::/64", false);
    for last in [CLIENT].into_iter().chain(LOCAL).chain(REMOTE) {
        let container = lab.container(usize::from(REMOTE.contains(&last)), &[(APP, app(last))]);
        lab.add_ipv6_address(container, 0, app_v6(last));
        serve(&lab.containers[container].space, 80, &last.to_string());
    }
    lab
}

fn set_service(lab: &mut Lab, tasks: &[u8], prefers_local: bool) {
    let entry = |family: usize| ServiceEntry {
        vni: APP,
        vip: both_families(VIP)[family],
        backends: tasks.iter().map(|task| both_families(*task)[family]).collect(),
        prefers_local,
    };
    lab.tables.services = vec![entry(0), entry(1)];
    lab.sync();
}

/// Checks that each round of connections reaches each of `tasks` once. The two VIPs are called in turn, so a
/// shared counter would skip every second task.
fn assert_round_robin(lab: &Lab, tasks: &[u8]) {
    for _ in 0..3 {
        let mut reached: [Vec<u8>; 2] = Default::default();
        for _ in tasks {
            for (vip, reached) in both_families(VIP).into_iter().zip(&mut reached) {
                let response = fetch(&lab.containers[0].space, vip, 80).expect("a task");
                let (name, _) = response.split_once(' ').expect("a name");
                reached.push(name.parse().expect("a number"));
            }
        }
        for mut reached in reached {
            reached.sort_unstable();
            assert_eq!(reached, tasks);
        }
    }
}

#[test]
fn tasks_take_turns_and_local_ones_can_be_preferred() {
    let all = [LOCAL, REMOTE].concat();
    let mut lab = lab();
    set_service(&mut lab, &all, false);
    assert_round_robin(&lab, &all);
    set_service(&mut lab, &all, true);
    assert_round_robin(&lab, &LOCAL);
    set_service(&mut lab, &REMOTE, true);
    assert_round_robin(&lab, &REMOTE);
}
