//! Builds `/etc/hosts` for tasks with a port in the routing mesh. Docker would list the task's host name with
//! its address on the ingress network, because it treats Skep's ingress network as an ordinary one. Other
//! tasks cannot reach that address, so Swarm omits it.

use std::net::IpAddr;

use skep_model::{Assignments, NetworkId, TaskAssignment};

/// The lines that Docker writes for every container.
const STANDARD_LINES: &str = "127.0.0.1\tlocalhost
::1\tlocalhost ip6-localhost ip6-loopback
fe00::0\tip6-localnet
ff00::0\tip6-mcastprefix
ff02::1\tip6-allnodes
ff02::2\tip6-allrouters
";

/// The addresses for the task's host name. Returns `None` unless the task is on both the ingress network and
/// another network. In all other cases, Docker's own file is correct.
pub fn hostname_addresses(task: &TaskAssignment, assignments: &Assignments) -> Option<Vec<IpAddr>> {
    let is_ingress = |id: &NetworkId| {
        assignments
            .networks
            .get(id)
            .is_some_and(|network| network.ingress)
    };
    let others = task
        .networks
        .iter()
        .filter(|network| !is_ingress(&network.network_id));
    let addresses: Vec<IpAddr> = others
        .flat_map(|network| &network.addresses)
        .map(|address| address.ip())
        .collect();
    let has_ingress = task
        .networks
        .iter()
        .any(|network| is_ingress(&network.network_id));
    (has_ingress && !addresses.is_empty()).then_some(addresses)
}

/// The text of the file. Each of `extra_hosts` has the form `ADDRESS NAME...`.
pub fn hosts_file(extra_hosts: &[String], hostname: &str, addresses: &[IpAddr]) -> String {
    let mut text = STANDARD_LINES.to_string();
    for entry in extra_hosts {
        let mut fields = entry.split_whitespace();
        let Some(address) = fields.next() else { continue };
        text.extend(fields.map(|name| format!("{address}\t{name}\n")));
    }
    let names = match hostname.split_once('.') {
        Some((short, _)) => format!("{hostname} {short}"),
        None => hostname.to_string(),
    };
    text.extend(addresses.iter().map(|address| format!("{address}\t{names}\n")));
    text
}
