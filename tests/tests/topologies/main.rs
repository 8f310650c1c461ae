//! Runs the same checks on the kinds of host networks that users have. `table.rs` lists them, as does
//! docs/reference/networking.md.

mod checks;
mod dual_stack;
mod fixture;
mod ipv6_only;
mod loopback;
mod nat;
mod self_repair;
mod table;

use std::process::ExitCode;

use skep_tests::suite::{self, Test};

const TESTS: &[Test<()>] = &[
    ("dual_stack", |()| dual_stack::run()),
    ("flat", |()| checks::run(&table::FLAT)),
    ("routed", |()| checks::run(&table::ROUTED)),
    ("nat", |()| checks::run(&table::NAT)),
    ("vpn", |()| checks::run(&table::VPN)),
    ("bridge", |()| checks::run(&table::BRIDGE)),
    ("two_interfaces", |()| checks::run(&table::TWO_INTERFACES)),
    ("ipv6_only", |()| checks::run(&table::IPV6_ONLY)),
    ("one_host_on_loopback", |()| loopback::one_host_on_loopback()),
];

fn main() -> ExitCode {
    suite::run(|| Ok(()), TESTS)
}
