//! Builds the `/etc/resolv.conf` of a task's container. The file has the search domains (`--dns-search`) and
//! options (`--dns-option`, `ndots`). Its only name server is Skep's resolver.
//!
//! The resolver forwards queries to the task's own DNS servers. The file omits those servers, because some
//! clients query all listed servers at once, and only Skep's resolver knows the swarm's names.

use std::net::Ipv4Addr;

use skep_host::core::dockerd::Settings;
use skep_model::DnsConfig;

/// The DNS settings of containers that have none of their own. dockerd's settings override the node's
/// resolv.conf. The result has name servers only if dockerd has some.
pub fn defaults(resolv_conf: &str, dockerd: &Settings) -> DnsConfig {
    // The last of these lines counts (resolv.conf(5)).
    let search = directive_values(resolv_conf, &["search", "domain"])
        .last()
        .unwrap_or_default();
    let options: Vec<String> = directive_values(resolv_conf, &["options"])
        .flatten()
        .filter(|option| !option.starts_with("ndots:"))
        .collect();
    DnsConfig {
        nameservers: dockerd.dns.clone(),
        search: or_default(&dockerd.dns_search, &search),
        options: or_default(&dockerd.dns_options, &options),
    }
}

/// The values of each line that begins with one of `keywords`.
fn directive_values(resolv_conf: &str, keywords: &[&str]) -> impl Iterator<Item = Vec<String>> {
    resolv_conf.lines().filter_map(move |line| {
        let mut fields = line.split_whitespace();
        keywords
            .contains(&fields.next()?)
            .then(|| fields.map(str::to_string).collect())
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
    use skep_host::core::dockerd::CommandLine;

    use super::*;

    fn defaults(resolv_conf: &str, daemon_json: &str) -> DnsConfig {
        super::defaults(
            resolv_conf,
            &Settings::parse(&CommandLine::default(), daemon_json),
        )
    }

    #[test]
    fn the_last_search_or_domain_line_counts() {
        assert_eq!(defaults("search a b\ndomain lan", "").search, ["lan"]);
        assert_eq!(defaults("domain lan\nsearch a b", "").search, ["a", "b"]);
    }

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
