//! Tests ingress in routed networks, where ARP moves no address. `cloud/fixture.rs` builds the network.

mod bgp;
mod fixture;
mod floating_ip;

use std::process::ExitCode;

use skep_tests::suite;

pub fn run() -> ExitCode {
    suite::run(fixture::Cloud::build, &[bgp::TESTS, floating_ip::TESTS].concat())
}
