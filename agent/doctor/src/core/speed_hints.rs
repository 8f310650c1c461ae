//! Says what would make the overlay faster on this host. A hint is no finding: nothing is wrong without it.

use skep_model::api::agent_report::MemberInfo;
use skep_network::links::core::interfaces::{Link, LinkLayer};

/// The line of `ethtool --show-features` for a card that cannot split large VXLAN packets.
const NO_TUNNEL_TSO: &str = "tx-udp_tnl-segmentation: off";
/// An interface with another MTU has got it from its provider or administrator.
const DEFAULT_MTU: u32 = 1500;

/// `features` is the output of `ethtool --show-features` for the `uplink`.
pub fn hint(member: &MemberInfo, uplink: &Link, features: &str) -> Option<String> {
    let is_slow = features
        .lines()
        .any(|line| line.trim().starts_with(NO_TUNNEL_TSO));
    if !is_slow || uplink.layer != LinkLayer::Ethernet || member.peers.is_empty() || member.has_direct_paths {
        return None;
    }
    let is_neighbour = |peer| uplink.subnets.iter().any(|subnet| subnet.contains(&peer));
    let has_neighbour = member
        .peers
        .iter()
        .any(|peer| is_neighbour(std::net::IpAddr::V4(*peer)));
    let mut remedies = Vec::new();
    if uplink.mtu == DEFAULT_MTU {
        remedies.push("if the whole network carries jumbo frames, raise the MTU on all hosts");
    }
    if has_neighbour {
        remedies.push(
            "if your provider allows foreign source addresses, try direct paths with `skep test network --direct-paths`",
        );
    }
    (!remedies.is_empty()).then(|| {
        format!(
            "hint: {} cannot split VXLAN packets, so large transfers between nodes cost more CPU time\n    {}",
            uplink.name,
            remedies.join("\n    ")
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether the hint names the MTU, and whether it names direct paths.
    fn remedies(state: &str, change: impl FnOnce(&mut MemberInfo, &mut Link)) -> Option<[bool; 2]> {
        let mut member = MemberInfo {
            address: [192, 0, 2, 1].into(),
            is_manager: false,
            peers: vec![[192, 0, 2, 2].into()],
            data_path_port: 4789,
            tunnel_ports: Vec::new(),
            has_direct_paths: false,
        };
        let mut uplink = Link {
            mtu: 1500,
            subnets: vec!["192.0.2.1/24".parse().unwrap()],
            ..Link::default()
        };
        change(&mut member, &mut uplink);
        let features = format!("tx-udp_tnl-segmentation: {state}\ntx-udp_tnl-csum-segmentation: off\n");
        let hint = hint(&member, &uplink, &features)?;
        Some(["MTU", "direct paths"].map(|word| hint.contains(word)))
    }

    #[test]
    fn only_remedies_that_may_help_are_named() {
        assert_eq!(remedies("off [fixed]", |_, _| ()), Some([true, true]));
        assert_eq!(remedies("off", |_, link| link.mtu = 1450), Some([false, true]));
        assert_eq!(
            remedies("off", |_, link| link.subnets.clear()),
            Some([true, false])
        );
        assert_eq!(remedies("off", |_, link| *link = Link::default()), None);
        assert_eq!(remedies("on", |_, _| ()), None);
        assert_eq!(remedies("off", |member, _| member.peers.clear()), None);
        assert_eq!(remedies("off", |member, _| member.has_direct_paths = true), None);
        assert_eq!(remedies("off", |_, link| link.layer = LinkLayer::RawIp), None);
    }
}
