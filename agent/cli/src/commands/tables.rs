//! Helpers that all commands use to format tables. Also formats the output of `skep config`, `floating-ip`,
//! `ingress`, `net` and `swarm`. Many of the values come from `agent/node/src/daemon/status_endpoints.rs`.

mod layout;

use std::io::{IsTerminal, stdout};

use comfy_table::Row;
use jiff::Timestamp;
use skep_model::api::ingress::{AllowLists, FloatingIpInfo, FloatingIpStatus, Ipv6Status, ProviderInfo};
use skep_model::api::net::{Drops, Encryption, FlowTables, Tunnel};
use skep_model::api::setting::Setting;
use skep_model::api::tokens::TokenInfo;
use skep_orchestrator::duration_format::format_age;

use self::layout::Table;

const NO_ADDRESS: &str = "no floating IP: add one with 'skep floating-ip add ADDRESS/PREFIX'";

pub fn drops(response: &Drops) -> String {
    if let Some(error) = &response.error {
        return error.clone();
    }
    let rows = response
        .drops
        .iter()
        .map(|row| [row.reason.clone(), row.packets.to_string(), row.meaning.clone()]);
    render_table(&["REASON", "PACKETS", "MEANING"], rows)
        .unwrap_or_else(|| "no packet was dropped".to_string())
}

pub fn flows(response: &FlowTables) -> String {
    let rows = response.tables.iter().map(|row| {
        [
            row.table.clone(),
            row.used.to_string(),
            row.limit.to_string(),
            row.overflows
                .map_or_else(|| "-".to_string(), |count| count.to_string()),
            row.bytes.to_string(),
            idle_time(&row.table).to_string(),
        ]
    });
    let rows = render_table(
        &["TABLE", "USED", "LIMIT", "OVERFLOWS", "BYTES", "KEPT WHILE IDLE"],
        rows,
    );
    rows.or(response.error.clone()).unwrap_or_default()
}

/// How long a flow table keeps an idle flow. `ebpf/common/src/flow_state.rs` sets the times.
fn idle_time(table: &str) -> &'static str {
    match table {
        "established" => "TCP 24 h, UDP 2 min",
        "waiting_published" | "waiting_containers" => {
            "30 s; overflows go to finished, and may lose their response"
        }
        "finished" => "TCP 1 min, UDP 2 min, or until newer flows evict it",
        _ => "",
    }
}

pub fn tunnel(response: &Tunnel) -> String {
    if let Some(Some(error)) = &response.error {
        return error.clone();
    }
    if !response.up {
        return "this node has no encrypted network".to_string();
    }
    let mut facts = table(&[]);
    for key in &response.keys {
        facts.add_row(["public key", key]);
    }
    let peers = response.peers.iter().map(|peer| {
        [
            peer.hostname.clone(),
            peer.address.clone(),
            peer.tunnel.to_string(),
        ]
    });
    let peers = render_table(&["HOSTNAME", "ADDRESS", "IN THE TUNNEL"], peers);
    peers.map_or_else(|| facts.to_string(), |peers| format!("{facts}\n\n{peers}"))
}

/// What is encrypted in the swarm.
pub fn encryption(response: &Encryption) -> String {
    if response.always {
        return "every network is encrypted, and so is the routing mesh".to_string();
    }
    let rule = "networks are encrypted if they were created with --opt encrypted";
    match response.unencrypted.as_slice() {
        [] => rule.to_string(),
        plain => format!("{rule}\nnot encrypted: {}", plain.join(", ")),
    }
}

/// Formats the join tokens that have a limit.
pub fn join_tokens(tokens: &[TokenInfo]) -> String {
    let rows = tokens.iter().map(|token| {
        [
            token.id.to_string(),
            token.role.clone(),
            token.uses_left.map_or("any".to_string(), |uses| uses.to_string()),
            token
                .expires_at
                .as_deref()
                .map_or("never".to_string(), relative_time),
        ]
    });
    render_table(&["ID", "ROLE", "USES LEFT", "EXPIRES"], rows)
        .unwrap_or_else(|| "no join token but those of 'docker swarm join-token'".to_string())
}

pub fn settings(settings: &[Setting]) -> String {
    let mut rows = table(&["SETTING", "VALUE", "FROM"]);
    for setting in settings {
        let value = setting.value.as_deref().unwrap_or("-");
        rows.add_row([&setting.name, value, &setting.from.to_string()]);
    }
    rows.to_string()
}

/// Formats each floating IP with its active node.
pub fn floating_ip_statuses(addresses: &[FloatingIpStatus]) -> String {
    let has_provider = addresses.iter().any(|row| row.provider.is_some());
    let mut header = vec!["ADDRESS", "ACTIVE NODE", "SINCE", "REASON", "PREVIOUS", "OWNERS"];
    header.extend(has_provider.then_some("PROVIDER"));
    let rows = addresses.iter().map(|row| {
        let mut cells = vec![
            row.address.clone(),
            text_or(row.active_node.as_deref(), "nobody"),
            row.since.as_deref().map(relative_time).unwrap_or_default(),
            row.reason.clone().unwrap_or_default(),
            text_or(row.previous.as_deref(), "-"),
            join_or(&row.owners, "nobody"),
        ];
        cells.extend(has_provider.then(|| provider(row.provider.as_ref())));
        cells
    });
    render_table(&header, rows).unwrap_or_else(|| NO_ADDRESS.to_string())
}

/// The cloud provider's view of a floating IP.
pub fn provider(info: Option<&ProviderInfo>) -> String {
    match info {
        None => "-".to_string(),
        Some(info) if info.detail.is_empty() => info.state.to_string(),
        Some(info) => format!("{}: {}", info.state, info.detail),
    }
}

/// Formats the configured floating IPs, and the nodes that may hold each.
pub fn floating_ips(addresses: &[FloatingIpInfo]) -> String {
    let rows = addresses.iter().map(|row| {
        [
            row.address.clone(),
            text_or(Some(&row.interface), "-"),
            join_or(&row.constraints, "all"),
            join_or(&row.services, "all"),
            if row.allow_minority { "allowed" } else { "no" }.to_string(),
            join_or(&row.owners, "nobody"),
        ]
    });
    render_table(
        &["ADDRESS", "INTERFACE", "NODES", "SERVICES", "MINORITY", "OWNERS"],
        rows,
    )
    .unwrap_or_else(|| NO_ADDRESS.to_string())
}

/// Who may connect to published ports.
pub fn allowed(response: &AllowLists) -> String {
    let default = join_or(&response.allow, "all");
    if response.services.is_empty() {
        return format!("published ports let in: {default}");
    }
    let mut rows = table(&["SERVICE", "LETS IN"]);
    for row in &response.services {
        rows.add_row([&row.service, &join_or(&row.allow, "all")]);
    }
    rows.add_row(["all others", default.as_str()]);
    rows.to_string()
}

/// Lists the services that accept IPv6 clients, and those that do not.
pub fn ingress_ipv6(response: &Ipv6Status) -> String {
    let state = |enabled| if enabled { "on" } else { "off" };
    let mut rows = table(&["SERVICE", "IPV6"]);
    for row in &response.services {
        rows.add_row([row.service.as_str(), state(row.enabled)]);
    }
    rows.add_row(["(default)", state(response.enabled)]);
    if !response.enabled {
        return rows.to_string();
    }
    format!("{rows}\nTasks must listen on [::]. 'skep status' warns about services that listen only on IPv4.")
}

/// Formats an RFC 3339 time as `5 min ago` or `in 3 days`. Returns any other text unchanged.
pub fn relative_time(text: &str) -> String {
    relative_to(Timestamp::now(), text)
}

fn relative_to(now: Timestamp, text: &str) -> String {
    match text
        .parse::<Timestamp>()
        .map(|time| time.as_second() - now.as_second())
    {
        Ok(ahead @ 1..) => format!("in {}", format_age(ahead)),
        Ok(ahead) => format!("{} ago", format_age(-ahead)),
        Err(_) => text.to_string(),
    }
}

/// Returns `none` for a missing or empty value.
pub fn text_or(value: Option<&str>, none: &str) -> String {
    value.filter(|text| !text.is_empty()).unwrap_or(none).to_string()
}

pub fn join_or(values: &[String], none: &str) -> String {
    text_or(Some(&values.join(", ")), none)
}

/// Formats a table. Returns `None` if there are no rows.
pub fn render_table(header: &[&str], rows: impl IntoIterator<Item = impl Into<Row>>) -> Option<String> {
    let mut table = table(header);
    for row in rows {
        table.add_row(row);
    }
    (!table.is_empty()).then(|| table.to_string())
}

/// Returns an empty table. On a terminal, long cells wrap. In a pipe, each row stays on one line, so that
/// `grep` and `awk` work.
pub fn table(header: &[&str]) -> Table {
    Table::new(header, stdout().is_terminal())
}

#[cfg(test)]
mod tests {
    use crate::commands::from_json;
    use serde_json::json;

    use super::*;

    #[test]
    fn formats_drops() {
        assert_eq!(drops(&from_json(json!({"drops": []}))), "no packet was dropped");
        let row = json!({"reason": "land", "packets": 3, "meaning": "packet from an address to itself"});
        assert!(drops(&from_json(json!({"drops": [row]}))).contains("address to itself"));
        assert_eq!(
            drops(&from_json(json!({"drops": [], "error": "not up"}))),
            "not up"
        );
    }

    #[test]
    fn tunnel_shows_its_peer() {
        let peer = json!({"hostname": "n2", "address": "192.0.2.2", "tunnel": "240.0.0.2"});
        let shown = tunnel(&from_json(
            json!({"up": true, "error": null, "keys": ["AAAA="], "peers": [peer]}),
        ));
        assert!(shown.contains("AAAA=") && shown.contains("240.0.0.2"), "{shown}");
        assert!(tunnel(&from_json(json!({"up": false, "keys": []}))).contains("no encrypted network"));
        assert_eq!(
            tunnel(&from_json(json!({"up": false, "error": "not up"}))),
            "not up"
        );
    }

    #[test]
    fn networks_that_are_not_encrypted_are_named() {
        let shown = encryption(&from_json(json!({"always": true, "unencrypted": []})));
        assert!(shown.contains("every network is encrypted"), "{shown}");
        let shown = encryption(&from_json(json!({"always": false, "unencrypted": ["app"]})));
        assert!(shown.ends_with("not encrypted: app"), "{shown}");
        assert_eq!(
            encryption(&from_json(json!({"always": false, "unencrypted": []})))
                .lines()
                .count(),
            1
        );
    }

    #[test]
    fn flow_tables_show_their_limits() {
        let response =
            json!({"tables": [{"table": "established", "used": 7, "limit": 131_072, "bytes": 22_020_096}]});
        let shown = flows(&from_json(response));
        assert!(
            shown.contains("established") && shown.contains("131072") && shown.contains("24 h"),
            "{shown}"
        );
        assert_eq!(
            flows(&from_json(json!({"tables": [], "error": "not up"}))),
            "not up"
        );
    }

    #[test]
    fn floating_ips_show_active_node() {
        let held = json!([
            {"address": "192.0.2.9", "active_node": "n2", "since": Timestamp::from_second(Timestamp::now().as_second() - 3 * 86_400).unwrap().to_string(), "reason": "lease of n1 ended",
             "previous": "n1", "owners": ["n2", "n3"]},
            {"address": "192.0.2.10", "active_node": null, "since": null, "reason": null, "owners": []},
        ]);
        let lines: Vec<String> = floating_ip_statuses(&from_json::<Vec<_>>(held))
            .lines()
            .map(words)
            .collect();
        assert_eq!(lines[0], "ADDRESS ACTIVE NODE SINCE REASON PREVIOUS OWNERS");
        assert_eq!(lines[1], "192.0.2.9 n2 3 days ago lease of n1 ended n1 n2, n3");
        assert_eq!(lines[2], "192.0.2.10 nobody - nobody");
        let requested = json!([{"address": "192.0.2.9/24", "interface": "eth1", "constraints": ["node.role==worker"],
            "services": [], "owners": ["n1"]}]);
        let lines: Vec<String> = floating_ips(&from_json::<Vec<_>>(requested))
            .lines()
            .map(words)
            .collect();
        assert_eq!(lines[1], "192.0.2.9/24 eth1 node.role==worker all no n1");
        assert!(floating_ip_statuses(&[]).starts_with("no floating IP"));
    }

    #[test]
    fn shows_allow_lists_of_labeled_services() {
        let shown = allowed(&from_json(
            json!({"allow": ["10.0.0.0/8", "fd00::/8"], "services": []}),
        ));
        assert_eq!(shown, "published ports let in: 10.0.0.0/8, fd00::/8");
        let response = json!({"allow": ["all"], "services": [
            {"service": "db", "allow": ["10.0.0.0/8"]},
        ]});
        let lines: Vec<String> = allowed(&from_json(response)).lines().map(words).collect();
        assert_eq!(lines[1], "db 10.0.0.0/8");
        assert_eq!(lines[2], "all others all");
    }

    #[test]
    fn times_are_relative() {
        let now = "2026-12-23T12:00:00Z".parse().unwrap();
        for (text, expected) in [
            ("2026-12-23T11:55:00.5Z", "5 min ago"),
            ("2026-12-23T13:00:00+01:00", "0 s ago"),
            ("2026-12-26T12:00:00Z", "in 3 days"),
            ("unknown", "unknown"),
        ] {
            assert_eq!(relative_to(now, text), expected);
        }
    }

    fn words(line: &str) -> String {
        line.split_whitespace().collect::<Vec<_>>().join(" ")
    }
}
