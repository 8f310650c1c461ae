//! Tests that containers find no way around network policy, at ports of both publish modes and in both
//! address families.

mod bridges;
mod claimed_addresses;
mod forged_dns;
mod forged_proxy_header;
mod gateway_ports;
mod host_ports;
mod own_name_server;
mod scene;
mod second_network;
mod shadowed_names;

use skep_tests::suite::{Test, slow};

use super::fixture::Fixture;

pub const TESTS: &[Test<Fixture>] = &[
    slow("protected_ports_refuse_bridge_containers", bridges::run),
    slow("forged_dns_responses_open_no_address", forged_dns::run),
    slow("confined_containers_never_look_private", host_ports::run),
    slow("a_bridge_network_does_not_end_confinement", second_network::run),
    slow("another_stack_hides_no_public_name", shadowed_names::run),
    slow("a_published_name_server_opens_no_address", own_name_server::run),
    slow("containers_cannot_forge_a_proxy_header", forged_proxy_header::run),
    slow(
        "gateways_reach_only_routed_ports_in_both_families",
        gateway_ports::run,
    ),
    slow(
        "a_worker_gains_nothing_from_an_outside_address",
        claimed_addresses::run,
    ),
];
