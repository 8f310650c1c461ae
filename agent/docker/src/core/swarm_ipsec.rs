//! Finds the IPsec entries and firewall rules of Swarm's encrypted networks among those of a host, and builds
//! the commands that delete them. Everything else belongs to the administrator.
//!
//! Swarm gives a network's VXLAN packets a mark, encrypts the packets that have this mark, and drops the
//! network's packets that arrive in clear text (moby daemon/libnetwork/drivers/overlay/encryption.go).

use skep_host::core::iptables::{ListedRule, Listing};

/// Swarm's packet mark, as `ip` and `iptables-save` print it with its mask.
const MARK: &str = "0xd0c4e3/0xffffffff";
/// The request id of Swarm's states and policies. It is the mark in decimal.
const REQUEST_ID: &str = "13681891";
/// How the `u32` match for a VXLAN network id begins. Engines before 24.0 use it if the kernel has it.
const U32_PREFIX: &str = "0x0>>0x16&0x3c@0xc&0xffffff00=";
/// How the `bpf` matches begin: the fallback of the Engines 20.10.24 to 23.0, and the match of later Engines.
const BPF_PREFIXES: [&str; 2] = [
    "6,177 0 0 0,64 0 0 12,84 0 0 4294967040,21 1 0 ",
    "7,32 0 0 4294963252,7 0 0 0,64 0 0 4,116 0 0 8,21 1 0 ",
];
/// The end of the rule that clears the mark on the packets of local sockets, from Engine 29.8.2.
const CLEARING: &[&str] = &[
    "-m",
    "owner",
    "--socket-exists",
    "-m",
    "mark",
    "--mark",
    "0xd0c4e3",
    "-j",
    "MARK",
    "--set-xmark",
    "0x0/0xffffffff",
];
/// The table that replaces the rules if the Engine's firewall backend is nftables.
const NFT_TABLE: &str = "docker-overlay";

/// The arguments of a command.
pub type Arguments = Vec<String>;

/// Reads the output of `ip -oneline xfrm policy list`. Returns the arguments of `ip` for each of Swarm's
/// policies.
pub fn policy_deletions(listing: &str) -> Vec<Arguments> {
    let deletion = |line: &str| {
        let words = ip_words(line);
        if value(&words, "mark")? != MARK || value(&words, "reqid")? != REQUEST_ID {
            return None;
        }
        let selector = &words[..words.iter().position(|word| *word == "dir")?];
        let (mark, mask) = MARK.split_once('/')?;
        let key = ["dir", value(&words, "dir")?, "mark", mark, "mask", mask];
        Some(join(&[&["xfrm", "policy", "delete"], selector, &key]))
    };
    listing.lines().filter_map(deletion).collect()
}

/// Reads the output of `ip -oneline xfrm state list`. Returns the arguments of `ip` for each of Swarm's
/// states.
pub fn state_deletions(listing: &str) -> Vec<Arguments> {
    let deletion = |line: &str| {
        let words = ip_words(line);
        let id = &words[..words.iter().position(|word| *word == "reqid")?];
        (value(&words, "reqid")? == REQUEST_ID).then(|| join(&[&["xfrm", "state", "delete"], id]))
    };
    listing.lines().filter_map(deletion).collect()
}

/// Reads the output of `nft list tables`. Returns the arguments of `nft` for each of Swarm's tables.
pub fn table_deletions(listing: &str) -> Vec<Arguments> {
    let deletion = |line: &str| match line.split_whitespace().collect::<Vec<_>>()[..] {
        ["table", family @ ("ip" | "ip6"), NFT_TABLE] => {
            Some(join(&[&["delete", "table", family, NFT_TABLE]]))
        }
        _ => None,
    };
    listing.lines().filter_map(deletion).collect()
}

/// Reads the output of `iptables-save`. Returns the arguments of `iptables` for each of Swarm's rules.
///
/// The marking rules come last, because they identify other rules if the deletion must be repeated.
pub fn rule_deletions(saved: &str) -> Vec<Arguments> {
    let saved = &Listing::parse(saved);
    let marking = rules(saved, "mangle", "OUTPUT").filter(|rule| rule.is_marking());
    let marking: Vec<VxlanRule<'_>> = marking.collect();
    let filtering = rules(saved, "filter", "INPUT").filter(|rule| rule.is_filtering(&marking));
    let mut deletions: Vec<Arguments> = filtering.map(|rule| rule.deletion()).collect();
    let clearing = rules(saved, "mangle", "OUTPUT").filter(|rule| rule.is_clearing());
    deletions.extend(clearing.map(|rule| rule.deletion()));
    deletions.extend(marking.iter().map(VxlanRule::deletion));
    deletions
}

/// A rule for VXLAN packets, without a match that Swarm does not use.
struct VxlanRule<'a> {
    table: &'a str,
    /// The words after `-A`.
    words: Vec<&'a str>,
    /// The value of `--pol`, if the rule matches on IPsec.
    policy: Option<&'a str>,
    /// The UDP port, and the expression that matches the network's id.
    network: (&'a str, &'a str),
    /// The words after `-j`, or all of [`CLEARING`].
    target: Vec<&'a str>,
}

impl<'a> VxlanRule<'a> {
    fn parse(table: &'a str, chain: &'a str, rule: &'a ListedRule) -> Option<Self> {
        let words = [vec![chain], rule.words()].concat();
        let (policy, rest) = match words.strip_prefix(&[chain, "-p", "udp"])? {
            ["-m", "policy", "--dir", "in", "--pol", policy, rest @ ..] => (Some(*policy), rest),
            // From 29.8.2, Swarm does not mark the packets of local sockets.
            ["-m", "owner", "!", "--socket-exists", rest @ ..] if chain == "OUTPUT" => (None, rest),
            rest => (None, rest),
        };
        let (port, rest) = rest.strip_prefix(&["-m", "udp", "--dport"])?.split_first()?;
        let is_swarms = |bytecode: &str| BPF_PREFIXES.iter().any(|prefix| bytecode.starts_with(prefix));
        let (id, target) = match rest {
            ["-m", "u32", "--u32", id, "-j", target @ ..] if id.starts_with(U32_PREFIX) => (id, target),
            ["-m", "bpf", "--bytecode", id, "-j", target @ ..] if is_swarms(id) => (id, target),
            _ if rest == CLEARING => (&"", rest),
            _ => return None,
        };
        Some(Self {
            table,
            policy,
            network: (port, id),
            target: target.to_vec(),
            words,
        })
    }

    fn is_marking(&self) -> bool {
        self.target == ["MARK", "--set-xmark", MARK]
    }

    fn is_clearing(&self) -> bool {
        self.target == CLEARING
    }

    fn is_filtering(&self, marking: &[Self]) -> bool {
        match (self.policy, self.target.as_slice()) {
            (Some("none"), ["DROP"]) | (Some("ipsec"), ["ACCEPT"]) => true,
            // Before 20.10.24, Swarm's dropping rule had no match on IPsec. An administrator who blocks a
            // network writes the same rule.
            (None, ["DROP"]) => marking.iter().any(|rule| rule.network == self.network),
            _ => false,
        }
    }

    fn deletion(&self) -> Arguments {
        join(&[&["--wait", "15", "--table", self.table, "--delete"], &self.words])
    }
}

fn rules<'a>(saved: &'a Listing, table: &'static str, chain: &'a str) -> impl Iterator<Item = VxlanRule<'a>> {
    let rules = saved.rules(table, chain).iter();
    rules.filter_map(move |rule| VxlanRule::parse(table, chain, rule))
}

/// `ip -oneline` prints a backslash for each line break.
fn ip_words(line: &str) -> Vec<&str> {
    line.split('\\').flat_map(str::split_whitespace).collect()
}

/// The word after the first `name`.
fn value<'a>(words: &[&'a str], name: &str) -> Option<&'a str> {
    words.windows(2).find(|pair| pair[0] == name).map(|pair| pair[1])
}

fn join(parts: &[&[&str]]) -> Arguments {
    parts.concat().into_iter().map(String::from).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(deletions: &[Arguments]) -> Vec<String> {
        deletions.iter().map(|words| words.join(" ")).collect()
    }

    #[test]
    fn policy_needs_swarms_mark_and_request_id() {
        let swarm = "src 10.0.0.1/32 dst 10.0.0.2/32 proto udp dport 4789 \\\tdir out priority 0 ptype main \\\t\
            mark 0xd0c4e3/0xffffffff \\\ttmpl src 10.0.0.1 dst 10.0.0.2\\\t\tproto esp spi 0x00001234 \
            reqid 13681891 mode transport\\";
        let socket = "src 0.0.0.0/0 dst 0.0.0.0/0 \\\tsocket in priority 0 ptype main \\";
        let other_mark = swarm.replace("0xd0c4e3", "0x7");
        let other_id = swarm.replace("13681891", "136818910");
        assert_eq!(
            lines(&policy_deletions(
                &[socket, &other_mark, swarm, &other_id].join("\n")
            )),
            [
                "xfrm policy delete src 10.0.0.1/32 dst 10.0.0.2/32 proto udp dport 4789 dir out mark 0xd0c4e3 mask 0xffffffff"
            ]
        );
    }

    #[test]
    fn state_needs_swarms_request_id() {
        let swarm = "src 10.0.0.2 dst 10.0.0.1\\\tproto esp spi 0x5c1f00aa reqid 13681891 mode transport\\\t\
            replay-window 0 \\\taead rfc4106(gcm(aes)) <<Keys hidden>> 64\\\tsel src 0.0.0.0/0 dst 0.0.0.0/0 \\";
        assert_eq!(
            lines(&state_deletions(
                &[&swarm.replace("13681891", "1"), swarm].join("\n")
            )),
            ["xfrm state delete src 10.0.0.2 dst 10.0.0.1 proto esp spi 0x5c1f00aa"]
        );
    }

    #[test]
    fn dropping_rule_without_a_policy_needs_a_marking_rule_for_its_network() {
        let network = |id: &str| format!("-p udp -m udp --dport 4789 -m u32 --u32 \"{U32_PREFIX}{id}\"");
        let swarm = network("0x100100");
        let other = network("0x100200");
        let saved = format!(
            "*mangle\n-A OUTPUT {swarm} -j MARK --set-xmark {MARK}\nCOMMIT\n\
             *filter\n-A INPUT {other} -j DROP\n-A INPUT {swarm} -j DROP\nCOMMIT\n\
             *raw\n-A INPUT {swarm} -j DROP\nCOMMIT\n"
        );
        let swarm = swarm.replace('"', "");
        assert_eq!(
            lines(&rule_deletions(&saved)),
            [
                format!("--wait 15 --table filter --delete INPUT {swarm} -j DROP"),
                format!("--wait 15 --table mangle --delete OUTPUT {swarm} -j MARK --set-xmark {MARK}"),
            ]
        );
    }

    /// The rules are derived from moby's source. No package of that Engine was available.
    #[test]
    fn rules_of_engine_29_8_2_are_deleted() {
        let marking = format!(
            "OUTPUT -p udp -m owner ! --socket-exists -m udp --dport 4789 -m bpf --bytecode \"{}4097\" \
             -j MARK --set-xmark {MARK}",
            BPF_PREFIXES[1]
        );
        let clearing = "OUTPUT -p udp -m udp --dport 4789 -m owner --socket-exists -m mark --mark 0xd0c4e3 \
            -j MARK --set-xmark 0x0/0xffffffff";
        let other = clearing.replace("0xd0c4e3", "0x7");
        let saved = format!("*mangle\n-A {marking}\n-A {other}\n-A {clearing}\nCOMMIT\n");
        let deletion = |rule: &str| format!("--wait 15 --table mangle --delete {}", rule.replace('"', ""));
        assert_eq!(
            lines(&rule_deletions(&saved)),
            [deletion(clearing), deletion(&marking)]
        );
    }
}
