//! The list of experimental features, and their mark in `--help`. `tests/stability.rs` checks that the manual
//! agrees with this list.

use clap::Command;
use clap::builder::StyledStr;

/// Ends the help of an experimental command or option, and the description of an experimental label.
pub const MARK: &str = "(experimental)";

#[cfg_attr(
    not(test),
    expect(dead_code, reason = "only the tests of the manual read most fields")
)]
pub struct Feature {
    /// The name in Markdown, as it is written inside a sentence.
    pub name: &'static str,
    /// The pages or sections in `docs/` that describe the feature. Links lead to the first one.
    pub pages: &'static [&'static str],
    /// Commands with all their subcommands, and single options, without the leading `skep`.
    pub commands: &'static [&'static str],
    /// Labels, and single values as `KEY=VALUE`.
    pub labels: &'static [&'static str],
}

pub const FEATURES: &[Feature] = &[
    Feature {
        name: "direct paths",
        pages: &["guides/direct-paths.md"],
        commands: &["net direct", "test network --direct-paths"],
        labels: &["skep.network.direct"],
    },
    Feature {
        name: "direct server return",
        pages: &["concepts/packet-path.md#reply-modes"],
        commands: &[],
        labels: &["skep.ingress.mode=dsr"],
    },
    Feature {
        name: "UDP from a published port",
        pages: &["reference/networking.md#udp-from-a-published-port"],
        commands: &[],
        labels: &[],
    },
    Feature {
        name: "broadcast and multicast",
        pages: &["reference/networking.md#broadcast-and-multicast"],
        commands: &[],
        labels: &[],
    },
    Feature {
        name: "containers as routers",
        pages: &["guides/tailscale.md#run-a-vpn-server-as-a-service"],
        commands: &[],
        labels: &["skep.network.sources"],
    },
    Feature {
        name: "floating IPs without a majority",
        pages: &[
            "concepts/failover.md#without-a-majority",
            "guides/floating-ip.md#keep-the-address-on-the-last-node",
        ],
        commands: &[
            "floating-ip add --allow-minority",
            "floating-ip update --allow-minority",
        ],
        labels: &[],
    },
    Feature {
        name: "the hooks for Hetzner and AWS",
        pages: &[
            "reference/floating-ip-hooks.md",
            "guides/hetzner.md",
            "guides/aws.md",
        ],
        commands: &[],
        labels: &[],
    },
    Feature {
        name: "connection history",
        pages: &["guides/flow-history.md"],
        commands: &["flows --since", "agent --flow-history"],
        labels: &[],
    },
    Feature {
        name: "suggested network rules",
        pages: &[
            "guides/network-policy.md#try-rules-first",
            "reference/networking.md#audit-mode-and-suggested-labels",
        ],
        commands: &["flows --suggest"],
        labels: &[],
    },
    Feature {
        name: "volume replication and failover",
        pages: &["guides/volume-replication.md"],
        commands: &["volume replication", "volume failover"],
        labels: &[
            "skep.volume.replication",
            "skep.volume.replication-nodes",
            "skep.volume.replication-pause",
            "skep.volume.failover",
        ],
    },
];

/// Whether a command such as `skep volume failover`, or an option such as `skep flows --since`, is
/// experimental.
fn contains(path: &str) -> bool {
    let path = path.trim_start_matches("skep ");
    let mut listed = FEATURES.iter().flat_map(|feature| feature.commands);
    listed.any(|name| {
        path.strip_prefix(name)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with(' '))
    })
}

/// Adds [`MARK`] to the help of the experimental commands and options at and below `path`.
pub fn mark(command: Command, path: &str) -> Command {
    let marked = |text: Option<&StyledStr>| format!("{} {MARK}", text.cloned().unwrap_or_default());
    let command = if contains(path) {
        let about = marked(command.get_about());
        command.about(about)
    } else {
        command.mut_args(|option| match option.get_long() {
            Some(long) if contains(&format!("{path} --{long}")) => {
                let help = marked(option.get_help());
                option.help(help)
            }
            _ => option,
        })
    };
    command.mut_subcommands(|child| {
        let path = format!("{path} {}", child.get_name());
        mark(child, &path)
    })
}
