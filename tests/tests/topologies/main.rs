//! Runs the same checks on the kinds of host networks that users have. `table.rs` lists them, as does
//! docs/reference/networking.md.

mod checks;
mod direct_paths;
mod dual_stack;
mod firewalls;
mod fixture;
mod host_rules;
mod hostile_segment;
mod ipv6_only;
mod loopback;
mod nat;
mod self_repair;
mod table;
mod ufw;

use std::process::ExitCode;

use skep_tests::suite::{self, Test, gate, slow};

const TESTS: &[Test<()>] = &[
    slow("dual_stack", |()| dual_stack::run()),
    gate("flat", |()| checks::run(&table::FLAT)),
    slow("hostile_segment", |()| checks::run(&table::HOSTILE_SEGMENT)),
    slow("routed", |()| checks::run(&table::ROUTED)),
    slow("nat", |()| checks::run(&table::NAT)),
    slow("vpn", |()| checks::run(&table::VPN)),
    slow("bridge", |()| checks::run(&table::BRIDGE)),
    slow("macvlan", |()| checks::run(&table::MACVLAN)),
    slow("host_firewalls", |()| firewalls::run()),
    slow("ufw", |()| ufw::run()),
    slow("ipsec_policies", |()| {
        host_rules::ipsec_policies_keep_clear_text_out()
    }),
    slow("closed_by_iptables", |()| {
        host_rules::status_names_the_iptables_rule_that_closes_all_ports()
    }),
    slow("docker_restart", |()| {
        host_rules::tasks_stay_filtered_while_docker_restarts()
    }),
    slow("two_interfaces", |()| checks::run(&table::TWO_INTERFACES)),
    slow("ipv6_only", |()| checks::run(&table::IPV6_ONLY)),
    slow("one_host_on_loopback", |()| loopback::one_host_on_loopback()),
];

fn main() -> ExitCode {
    suite::run_without_fixture(TESTS)
}
