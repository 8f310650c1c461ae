//! Tests that containers find no way around network policy, at ports of both publish modes and in both
//! address families.

mod bridges;
mod forged_dns;
mod host_ports;
mod scene;

use skep_tests::suite::{Test, slow};

use super::fixture::Fixture;

pub const TESTS: &[Test<Fixture>] = &[
    slow("protected_ports_refuse_bridge_containers", bridges::run),
    slow("forged_dns_responses_open_no_address", forged_dns::run),
    slow("confined_containers_never_look_private", host_ports::run),
];
