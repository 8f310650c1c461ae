//! The settings of dockerd that Skep applies or checks. The Engine's API does not report them, so they come
//! from `daemon.json` and the command line (moby daemon/command/config.go). dockerd refuses an option that is in
//! both.

use std::collections::{BTreeMap, BTreeSet};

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

    /// Returns the value of a boolean flag: `--NAME`, or `--NAME=VALUE`.
    pub fn switch(&self, name: &str) -> Option<bool> {
        self.0
            .iter()
            .rev()
            .find_map(|word| match word.strip_prefix("--")?.strip_prefix(name)? {
                "" => Some(true),
                rest => Some(!matches!(
                    rest.strip_prefix('=')?.to_lowercase().as_str(),
                    "false" | "f" | "0"
                )),
            })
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

/// Some versions of dockerd accept an empty file, and text after the object.
fn parse_file(json: &str) -> Option<Value> {
    let mut values = serde_json::Deserializer::from_str(json).into_iter();
    values.next().unwrap_or(Ok(Value::Null)).ok()
}

/// The settings that a restart of dockerd does not apply while containers keep running.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StartSettings {
    /// The address of the default bridge, with its prefix length.
    pub bip: Option<String>,
    pub log_driver: String,
    pub log_options: BTreeMap<String, String>,
}

impl StartSettings {
    /// `json` is the content of [`CommandLine::config_file`]. Returns `None` if dockerd would refuse it.
    pub fn parse(command: &CommandLine, json: &str) -> Option<StartSettings> {
        let file = parse_file(json)?;
        let text = |name: &'static str| {
            command
                .values(name)
                .last()
                .or(file[name].as_str())
                .filter(|text| !text.is_empty())
        };
        let stored = file["log-opts"].as_object().into_iter().flatten();
        let stored = stored.filter_map(|(key, value)| Some((key.as_str(), value.as_str()?)));
        let options = stored.chain(
            command
                .values("log-opt")
                .filter_map(|option| option.split_once('=')),
        );
        Some(StartSettings {
            bip: text("bip").map(str::to_string),
            log_driver: text("log-driver").unwrap_or("json-file").to_string(),
            log_options: options
                .map(|(key, value)| (key.to_string(), value.to_string()))
                .collect(),
        })
    }
}

impl Settings {
    /// `json` is the content of [`CommandLine::config_file`].
    pub fn parse(command: &CommandLine, json: &str) -> Settings {
        let parsed = parse_file(json);
        let is_incomplete = parsed.is_none();
        let file = parsed.unwrap_or_default();
        let is_off = |name: &str| file[name] == false || command.switch(name) == Some(false);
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
    fn start_settings_count_in_both_places() {
        let parse = |flags: &str, json| {
            StartSettings::parse(&CommandLine(flags.split(' ').map(String::from).collect()), json)
        };
        for (flags, json) in [
            ("--bip 10.9.0.1/24", r#"{"bip": "10.9.0.1/24"}"#),
            ("--log-driver=local", r#"{"log-driver": "local"}"#),
            (
                "--log-opt max-size=1m --log-opt=tag=a=b",
                r#"{"log-opts": {"max-size": "1m", "tag": "a=b"}}"#,
            ),
        ] {
            assert_ne!(parse(flags, ""), parse("", ""), "{flags}");
            assert_eq!(parse(flags, ""), parse("", json), "{flags}");
        }
        assert_eq!(
            parse("", r#"{"bip": "", "log-driver": "json-file"}"#),
            parse("", "")
        );
        assert_eq!(parse("", "{,"), None);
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
