//! Removes what Swarm's encrypted networks leave on a host. A policy would turn Skep's fast path off, and a
//! rule would drop the packets of the Skep network that has the same VXLAN id. `core/swarm_ipsec.rs` selects
//! the entries.

use anyhow::Context;
use skep_host::io::firewall::run;
use skep_host::say_error;

use crate::core::swarm_ipsec::{self, Arguments};

/// A kind of IPsec entry or firewall rule, with the programs that list and delete such entries.
struct Kind {
    name: &'static str,
    list: (&'static str, &'static [&'static str]),
    delete: &'static str,
    deletions: fn(&str) -> Vec<Arguments>,
}

const KINDS: [Kind; 5] = [
    Kind {
        name: "IPsec policies",
        list: ("ip", &["-oneline", "xfrm", "policy", "list"]),
        delete: "ip",
        deletions: swarm_ipsec::policy_deletions,
    },
    Kind {
        name: "IPsec states",
        list: ("ip", &["-oneline", "xfrm", "state", "list", "nokeys"]),
        delete: "ip",
        deletions: swarm_ipsec::state_deletions,
    },
    Kind {
        name: "iptables rules",
        list: ("iptables-save", &[]),
        delete: "iptables",
        deletions: swarm_ipsec::rule_deletions,
    },
    Kind {
        name: "ip6tables rules",
        list: ("ip6tables-save", &[]),
        delete: "ip6tables",
        deletions: swarm_ipsec::rule_deletions,
    },
    Kind {
        name: "nftables rules",
        list: ("nft", &["list", "tables"]),
        delete: "nft",
        deletions: swarm_ipsec::table_deletions,
    },
];

/// Removes Swarm's entries, and returns the names of their kinds. Can be repeated after a failure.
///
/// # Errors
/// Fails if an entry cannot be removed.
pub async fn remove() -> anyhow::Result<Vec<String>> {
    let mut removed = Vec::new();
    for kind in KINDS {
        let name = format!("the {} of encrypted networks", kind.name);
        let deletions = kind.find().await.unwrap_or_else(|error| {
            // The listing fails if the kernel lacks the feature, which Skep does not need.
            say_error!("cannot look for {name}: {error:#}");
            Vec::new()
        });
        for arguments in &deletions {
            kind.remove(arguments)
                .await
                .with_context(|| format!("remove {name}"))?;
        }
        removed.extend((!deletions.is_empty()).then_some(name));
    }
    Ok(removed)
}

impl Kind {
    async fn find(&self) -> anyhow::Result<Vec<Arguments>> {
        let listing = run(self.list.0, self.list.1).await?;
        Ok((self.deletions)(&listing.unwrap_or_default()))
    }

    async fn remove(&self, arguments: &Arguments) -> anyhow::Result<()> {
        let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
        match run(self.delete, &words).await {
            // Right after `docker swarm leave`, dockerd may have removed the entry itself.
            Err(error) if self.find().await?.contains(arguments) => Err(error.context(words.join(" "))),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use nix::sched::{CloneFlags, unshare};

    use super::*;

    const VARIABLES: &str = r#"
        u32='0>>22&0x3C@12&0xFFFFFF00=1048832'
        old_bpf='6,177 0 0 0,64 0 0 12,84 0 0 4294967040,21 1 0 1049344,6 0 0 0,6 0 0 4294967295'
        bpf='7,32 0 0 4294963252,7 0 0 0,64 0 0 4,116 0 0 8,21 1 0 4098,6 0 0 0,6 0 0 4294967295'
        vxlan='-p udp --dport 4789' policy='-m policy --dir in --pol'"#;
    /// Entries that resemble Swarm's.
    const ADMINISTRATOR: &str = r#"
        ip xfrm policy add src 192.0.2.1 dst 192.0.2.2 proto udp dport 4789 dir out tmpl proto esp reqid 7
        iptables -A INPUT $policy none $vxlan -j DROP
        iptables -A INPUT -s 192.0.2.9 $policy none $vxlan -m u32 --u32 "$u32" -j DROP
        iptables -A INPUT $vxlan -m bpf --bytecode "$bpf" -m comment --comment 'our "own" rule' -j DROP
        iptables -t mangle -A OUTPUT $vxlan -m u32 --u32 "$u32" -j MARK --set-mark 7
        nft add table ip docker-bridges"#;
    /// The entries of all of Swarm's releases. States are missing, because they need ESP in the kernel.
    const SWARM: &str = r#"
        for hosts in 'src 192.0.2.1 dst 192.0.2.2' 'src 2001:db8::1 dst 2001:db8::2'; do
            ip xfrm policy add $hosts proto udp dport 4789 dir out mark 13681891 mask 0xffffffff \
                tmpl $hosts proto esp spi 0x1234 mode transport reqid 13681891
        done
        iptables -t mangle -A OUTPUT $vxlan -m u32 --u32 "$u32" -j MARK --set-mark 13681891
        iptables -A INPUT $policy ipsec $vxlan -m u32 --u32 "$u32" -j ACCEPT
        iptables -A INPUT $vxlan -m u32 --u32 "$u32" -j DROP
        iptables -I INPUT $policy none $vxlan -m u32 --u32 "$u32" -j DROP
        iptables -t mangle -A OUTPUT $vxlan -m bpf --bytecode "$old_bpf" -j MARK --set-mark 13681891
        iptables -A INPUT $policy ipsec $vxlan -m bpf --bytecode "$old_bpf" -j ACCEPT
        iptables -I INPUT $policy none $vxlan -m bpf --bytecode "$old_bpf" -j DROP
        for program in iptables ip6tables; do
            $program -t mangle -A OUTPUT $vxlan -m bpf --bytecode "$bpf" -j MARK --set-mark 13681891
            $program -I INPUT $policy none $vxlan -m bpf --bytecode "$bpf" -j DROP
        done
        nft add table ip docker-overlay"#;
    const LIST: &str =
        "ip xfrm policy; { iptables-save; ip6tables-save; nft list tables; } | grep -e ^-A -e docker";

    fn sh(script: &str) -> String {
        let script = format!("{VARIABLES}\n{script}");
        let output = Command::new("sh").args(["-ec", &script]).output().unwrap();
        assert!(output.status.success(), "{script}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    #[tokio::test]
    #[ignore = "needs root"]
    async fn removes_swarms_entries_and_keeps_the_administrators() {
        // This affects only the test's thread and the programs that it starts.
        unshare(CloneFlags::CLONE_NEWNET).unwrap();
        sh(ADMINISTRATOR);
        let before = sh(LIST);
        sh(SWARM);
        assert_eq!(remove().await.unwrap().len(), 4);
        assert_eq!(sh(LIST), before);
        assert_eq!(remove().await.unwrap(), [""; 0]);
    }
}
