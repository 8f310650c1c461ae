//! The network settings of dockerd that Skep applies itself. The Engine's API does not report them, so they come
//! from `daemon.json` and the command line (moby daemon/command/config.go). dockerd refuses an option that is in
//! both.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use serde_json::Value;

pub const DAEMON_JSON: &str = "/etc/docker/daemon.json";

/// The default value is that of a dockerd without options.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    /// dockerd's file is not valid JSON, so only the command line counts in the other fields.
    pub is_incomplete: bool,
    /// `iptables=false`, with the iptables backend.
    pub lacks_iptables: bool,
    /// `ip6tables=false`, with the iptables backend.
    pub lacks_ip6tables: bool,
    /// `ip6tables=true`, which is the default only from Engine 27 on.
    pub requests_ip6tables: bool,
    /// `userland-proxy=false`.
    pub lacks_proxy: bool,
    /// `ip-forward=false`.
    pub leaves_forwarding: bool,
    pub dns: Vec<String>,
    pub dns_search: Vec<String>,
    pub dns_options: Vec<String>,
    /// The address for `host-gateway`.
    pub host_gateway: Option<String>,
    /// The options for which `default-network-opts` gives new bridge networks a value.
    pub bridge_defaults: BTreeSet<String>,
}

/// dockerd's arguments.
#[derive(Debug, Clone, Default)]
pub struct CommandLine(pub Vec<String>);

impl CommandLine {
    pub fn config_file(&self) -> &str {
        self.values("config-file").last().unwrap_or(DAEMON_JSON)
    }

    /// Returns the values in `--NAME=VALUE` and `--NAME VALUE`.
    fn values(&self, name: &'static str) -> impl Iterator<Item = &str> {
        self.0.iter().enumerate().filter_map(move |(at, word)| {
            match word.strip_prefix("--")?.strip_prefix(name)? {
                "" => self.0.get(at + 1).map(String::as_str),
                rest => rest.strip_prefix('='),
            }
        })
    }
}

impl Settings {
    /// `json` is the content of [`CommandLine::config_file`].
    pub fn parse(command: &CommandLine, json: &str) -> Settings {
        // Some versions of dockerd accept an empty file, and text after the object.
        let json = serde_json::Deserializer::from_str(json);
        let parsed = json.into_iter::<Value>().next().transpose();
        let is_incomplete = parsed.is_err();
        let file = parsed.ok().flatten().unwrap_or_default();
        let is_off = |name: &'static str| {
            let flag = command.values(name).last().map(str::to_lowercase);
            file[name] == false || matches!(flag.as_deref(), Some("false" | "f" | "0"))
        };
        let list = |flag: &'static str, key: &str| -> Vec<String> {
            let stored = file[key].as_array().into_iter().flatten().chain([&file[flag]]);
            let values = stored.filter_map(Value::as_str).chain(command.values(flag));
            values.map(str::to_string).collect()
        };
        let uses_iptables = !list("firewall-backend", "firewall-backend").contains(&"nftables".to_string());
        let names_ip6tables =
            file["ip6tables"] == true || command.0.iter().any(|word| word.starts_with("--ip6tables"));
        let stored = file["default-network-opts"]["bridge"]
            .as_object()
            .into_iter()
            .flatten();
        let flags = command.values("default-network-opt");
        let flags = flags.filter_map(|value| Some(value.strip_prefix("bridge=")?.split_once('=')?.0));
        Settings {
            is_incomplete,
            lacks_iptables: uses_iptables && is_off("iptables"),
            lacks_ip6tables: uses_iptables && is_off("ip6tables"),
            requests_ip6tables: names_ip6tables && !is_off("ip6tables"),
            lacks_proxy: is_off("userland-proxy"),
            leaves_forwarding: is_off("ip-forward"),
            dns: Vec::from_iter(
                list("dns", "dns")
                    .iter()
                    .flat_map(|all| all.split(','))
                    .map(str::to_string),
            ),
            dns_search: list("dns-search", "dns-search"),
            dns_options: list("dns-opt", "dns-opts"),
            host_gateway: list("host-gateway-ip", "host-gateway-ips").into_iter().next(),
            bridge_defaults: stored
                .map(|(key, _)| key.as_str())
                .chain(flags)
                .map(str::to_string)
                .collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(flags: &str, json: &str) -> Settings {
        Settings::parse(&CommandLine(flags.split(' ').map(String::from).collect()), json)
    }

    #[test]
    fn each_setting_counts_in_both_places() {
        for (flags, json) in [
            ("--iptables=false", r#"{"iptables": false}"#),
            ("--ip6tables --ip6tables=0", r#"{"ip6tables": false}"#),
            ("--ip6tables", r#"{"ip6tables": true}"#),
            ("--userland-proxy=False", r#"{"userland-proxy": false}"#),
            ("--ip-forward=f", r#"{"ip-forward": false}"#),
            ("--dns ::1 --dns=::2,::3", r#"{"dns": ["::1", "::2", "::3"]}"#),
            ("--dns-search corp", r#"{"dns-search": ["corp"]}"#),
            ("--dns-opt=rotate", r#"{"dns-opts": ["rotate"]}"#),
            ("--host-gateway-ip ::1", r#"{"host-gateway-ip": "::1"}"#),
            ("--host-gateway-ip ::1", r#"{"host-gateway-ips": ["::1"]}"#),
            (
                "--default-network-opt=bridge=a=b",
                r#"{"default-network-opts": {"bridge": {"a": "b"}}}"#,
            ),
        ] {
            assert_ne!(parse(flags, ""), Settings::default(), "{flags}");
            assert_eq!(parse(flags, ""), parse("", json), "{flags}");
        }
    }

    #[test]
    fn a_file_is_incomplete_only_if_no_dockerd_accepts_it() {
        assert_eq!(
            parse("", "{\"iptables\": false}}\n"),
            parse("--iptables=false", "")
        );
        assert!(parse("", r#"{"iptables": false,}"#).is_incomplete);
    }

    #[test]
    fn other_options_change_nothing() {
        for (flags, json) in [
            ("--iptables=false --iptables -H fd://", " \n"),
            (
                "--ip-forward-no-drop=false --userland-proxy-path false",
                r#"{"icc": false, "new": false}"#,
            ),
            ("--iptables=false", r#"{"firewall-backend": "nftables"}"#),
            (
                "--firewall-backend nftables",
                r#"{"iptables": false, "ip6tables": false}"#,
            ),
        ] {
            assert_eq!(parse(flags, json), Settings::default(), "{flags}");
        }
    }
}
