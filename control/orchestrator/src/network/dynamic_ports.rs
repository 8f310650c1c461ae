//! Dynamic ports are host-mode ports that have no published number in the spec. The task's node chooses the
//! number, in `agent/node/src/io/dynamic_ports.rs`.

use skep_model::{PortConfig, PublishMode};

/// Whether the task's node chooses the number of this port.
pub fn is_dynamic(port: &PortConfig) -> bool {
    port.publish_mode() == PublishMode::Host && port.published_port == 0
}

/// Fills in the port numbers that the task's node chose for dynamic ports. `numbers` has one element for each
/// host-mode port.
pub fn fill_dynamic(ports: &mut [PortConfig], numbers: impl Iterator<Item = u32>) {
    let host_ports = ports
        .iter_mut()
        .filter(|port| port.publish_mode() == PublishMode::Host);
    for (port, number) in host_ports.zip(numbers).filter(|(port, _)| is_dynamic(port)) {
        port.published_port = number;
    }
}
