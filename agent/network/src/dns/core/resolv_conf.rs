//! Builds the `/etc/resolv.conf` of a task's container. The file has the search domains (`--dns-search`) and
//! options (`--dns-option`, `ndots`). Its only name server is Skep's resolver.
//!
//! The resolver forwards queries to the task's own DNS servers. The file omits those servers, because some
//! clients query all listed servers at once, and only Skep's resolver knows the swarm's names.

use std::net::Ipv4Addr;

use serde_json::Value;
use skep_model::DnsConfig;

/// The DNS settings of containers that have none of their own. Docker's `daemon.json` overrides the node's
/// resolv.conf. The result has name servers only if `daemon.json` has some.
pub fn defaults(resolv_conf: &str, daemon_json: &str) -> DnsConfig {
    // Ignore a `daemon.json` that is not valid JSON. dockerd does not start with such a file, so its settings
    // cannot be in effect.
    let settings: Value = serde_json::from_str(daemon_json).unwrap_or_default();
    let setting = |key: &str| -> Vec<String> {
        let values = settings[key].as_array().into_iter().flatten();
        values.filter_map(Value::as_str).map(str::to_string).collect()
    };
    let search = directive_values(resolv_conf, "search").last().unwrap_or_default();
    let options: Vec<String> = directive_values(resolv_conf, "options")
        .flatten()
        .filter(|option| !option.starts_with("ndots:"))
        .collect();
    DnsConfig {
        nameservers: setting("dns"),
        search: or_default(&setting("dns-search"), &search),
        options: or_default(&setting("dns-opts"), &options),
    }
}

/// The values of each line that begins with `keyword`.
fn directive_values(resolv_conf: &str, keyword: &str) -> impl Iterator<Item = Vec<String>> {
    resolv_conf.lines().filter_map(move |line| {
        let mut fields = line.split_whitespace();
        (fields.next()? == keyword).then(|| fields.map(str::to_string).collect())
    })
}

fn or_default(values: &[String], default: &[String]) -> Vec<String> {
    if values.is_empty() { default } else { values }.to_vec()
}

/// Renders the file. Adds `ndots:0` unless the task sets `ndots`, as Docker does on user-defined networks, so
/// that a bare service name is queried without search domains first.
pub fn resolv_conf(resolver: Ipv4Addr, defaults: &DnsConfig, dns: Option<&DnsConfig>) -> String {
    let dns = dns.unwrap_or(defaults);
    let search = or_default(&dns.search, &defaults.search);
    let mut text = format!("nameserver {resolver}\n");
    // "." stands for no search domain (docker --dns-search=.).
    if !search.is_empty() && search != ["."] {
        text += &format!("search {}\n", search.join(" "));
    }
    let mut options = or_default(&dns.options, &defaults.options);
    if !options.iter().any(|o| o.starts_with("ndots:")) {
        options.push("ndots:0".to_string());
    }
    format!("{text}options {}\n", options.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn daemon_json_overrides_host_resolv_conf() {
        let found = defaults(
            "search lan\noptions rotate",
            r#"{"dns": ["9.9.9.9"], "dns-search": ["corp"]}"#,
        );
        assert_eq!(
            [found.nameservers, found.search, found.options],
            [["9.9.9.9"], ["corp"], ["rotate"]]
        );
    }

    #[test]
    fn skep_resolver_is_the_only_nameserver() {
        let dns = DnsConfig {
            nameservers: vec!["9.9.9.9".into()],
            search: vec!["shop.example".into()],
            options: vec!["timeout:1".into()],
        };
        let text = resolv_conf(
            Ipv4Addr::new(169, 254, 7, 53),
            &defaults("search lan", ""),
            Some(&dns),
        );
        let expected = "nameserver 169.254.7.53\nsearch shop.example\noptions timeout:1 ndots:0\n";
        assert_eq!(text, expected);
    }

    #[test]
    fn search_domains_default_to_those_of_host() {
        let host = defaults("# search no\nsearch lan example.org\noptions edns0 ndots:5\n", "");
        let text = resolv_conf(Ipv4Addr::new(169, 254, 7, 53), &host, None);
        assert_eq!(
            text,
            "nameserver 169.254.7.53\nsearch lan example.org\noptions edns0 ndots:0\n"
        );
    }
}
