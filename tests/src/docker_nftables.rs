//! Stands in for the rules that Engine 29 writes for its bridges with the nftables backend (moby
//! daemon/libnetwork/drivers/bridge/internal/nftabler). See [`crate::Engine::Docker29`].

use anyhow::Result;

use crate::Node;

/// The rules for `docker0`, and for a `docker_gwbridge` with the gateway mode `nat-unprotected`. No other
/// table can override their drops.
const RULES: &str = r#"
table ip docker-bridges {
    chain filter-forward-in__docker0 {
        ct state established,related accept
        iifname "docker0" accept
        drop
    }
    chain filter-forward-in__docker_gwbridge {
        ct state established,related accept
        iifname "docker_gwbridge" accept
        accept
    }
    chain filter-FORWARD {
        type filter hook forward priority filter; policy accept;
        oifname vmap {
            "docker0" : jump filter-forward-in__docker0,
            "docker_gwbridge" : jump filter-forward-in__docker_gwbridge
        }
    }
    chain nat-POSTROUTING {
        type nat hook postrouting priority srcnat; policy accept;
        iifname "docker0" oifname != "docker0" ip saddr 172.17.0.0/16 masquerade
        iifname "docker_gwbridge" oifname != "docker_gwbridge" ip saddr 172.18.0.0/16 masquerade
    }
}
"#;

/// Adds the table `ip docker-bridges` to a node.
///
/// # Errors
/// When `nft` fails.
pub fn add_rules(node: &Node) -> Result<()> {
    node.exec(&["nft", RULES])?.ok().map(drop)
}
