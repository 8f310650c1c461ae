//! Lists the checks of the testbed in their order.
//!
//! The client is the host of the machines. No check asserts a time, because emulation is tens of times slower
//! than a real machine.

mod failures;
mod interfaces;
mod services;
mod testbed;

use anyhow::Result;

use self::testbed::Testbed;
use super::guest::Guest;
use super::host::Host;
use crate::step;

type Check = fn(&Testbed) -> Result<()>;

/// Later checks use the service that `services::deploy` creates. The bond comes last, because it stays.
const CHECKS: [(&str, Check); 12] = [
    ("two kernels in one swarm", services::kernels),
    ("deploy a task on each node", services::deploy),
    ("the routing mesh", services::mesh),
    ("virtual IPs and DNS", services::overlay),
    ("kernel WireGuard", services::wireguard),
    ("IPsec between the hosts", interfaces::ipsec),
    ("a client in a VLAN", interfaces::vlan),
    ("a floating IP through a power cut", failures::power_cut),
    (
        "a rolling update while a node boots",
        failures::update_during_boot,
    ),
    ("a reboot", failures::reboot),
    ("a manager on each machine", failures::restore_managers),
    ("the failover of a bond", interfaces::bond),
];

pub fn run(host: &Host, guests: &[Guest]) -> Result<()> {
    let testbed = Testbed { host, guests };
    for (name, check) in CHECKS {
        step::timed(name, || check(&testbed))?;
    }
    step::timed("the swarm is healthy", || testbed.wait_until_healthy())
}
