//! Prints the tables of `skep ingress ls`, `skep net` and `skep swarm token ls`, or a message if a table is empty. Most values come
//! from `daemon/page.rs`. `skep status` is in `cli/status.rs`.

use comfy_table::{Table, presets};
use serde_json::Value;
use skep_client::json::{list, text};
use skep_host::setting::Setting;

pub fn drops(answer: &Value) -> String {
    if let Some(error) = answer["error"].as_str() {
        return error.to_string();
    }
    let rows = rows_of(
        &answer["drops"],
        &["REASON", "PACKETS", "MEANING"],
        &["reason", "packets", "meaning"],
    );
    rows.unwrap_or_else(|| "no packet was dropped".to_string())
}

pub fn flows(answer: &Value) -> String {
    let rows = rows_of(
        &answer["tables"],
        &["TABLE", "USED", "LIMIT", "BYTES"],
        &["table", "used", "limit", "bytes"],
    );
    rows.unwrap_or_else(|| text(&answer["error"]))
}

pub fn tunnel(answer: &Value) -> String {
    if let Some(error) = answer["error"].as_str() {
        return error.to_string();
    }
    if answer["up"] != true {
        return "this node has no encrypted network".to_string();
    }
    let mut facts = table(&[]);
    for key in list(&answer["keys"]) {
        facts.add_row(["public key", &text(key)]);
    }
    let peers = rows_of(
        &answer["peers"],
        &["HOSTNAME", "ADDRESS", "IN THE TUNNEL"],
        &["hostname", "address", "tunnel"],
    );
    peers.map_or_else(|| facts.to_string(), |peers| format!("{facts}\n\n{peers}"))
}

/// What is encrypted in the swarm.
pub fn encryption(answer: &Value) -> String {
    if answer["always"] == true {
        return "every network is encrypted, and so is the routing mesh".to_string();
    }
    let rule = "networks are encrypted if they were made with --opt encrypted";
    match list(&answer["plain"]) {
        [] => rule.to_string(),
        plain => format!("{rule}\nnot encrypted: {}", joined_words(plain)),
    }
}

/// Join tokens that end.
pub fn join_tokens(tokens: &Value) -> String {
    let mut shown = table(&["ID", "ROLE", "USES LEFT", "EXPIRES"]);
    for row in list(tokens) {
        shown.add_row([
            text(&row["id"]),
            text(&row["role"]),
            some(&row["uses_left"], "any"),
            some(&row["expires_at"], "never"),
        ]);
    }
    match list(tokens) {
        [] => "no join token but those of 'docker swarm join-token'".to_string(),
        _ => shown.to_string(),
    }
}

pub fn settings(settings: &[Setting]) -> String {
    let mut shown = table(&["SETTING", "VALUE", "FROM"]);
    for setting in settings {
        let value = setting.value.as_deref().unwrap_or("-");
        shown.add_row([&setting.name, value, &setting.from.to_string()]);
    }
    shown.to_string()
}

pub fn licences(parts: &[Value]) -> String {
    let must_offer_source =
        |part: &&Value| text(&part["licence"]).contains("GPL-") || text(&part["licence"]) == "MPL-2.0";
    let named: Vec<Value> = parts
        .iter()
        .filter(must_offer_source)
        .map(|part| part["name"].clone())
        .collect();
    let rows = rows_of(
        &Value::from(parts),
        &["PART", "VERSION", "LICENCE", "SOURCE"],
        &["name", "version", "licence", "source"],
    );
    format!(
        "Skep itself is under the Apache License 2.0. It contains these parts, unchanged. The MPL and the LGPL give you a right to\n\
         the source of {}, and to use Skep with a changed version of it.\n\n{}",
        joined_words(&named),
        rows.unwrap_or_default()
    )
}

/// Who holds which address.
pub fn ingress(addresses: &Value) -> String {
    let has_provider = list(addresses).iter().any(|row| !row["provider"].is_null());
    let mut header = vec!["ADDRESS", "HOLDER", "SINCE", "REASON", "PREVIOUS", "OWNERS"];
    header.extend(has_provider.then_some("PROVIDER"));
    let mut shown = table(&header);
    for row in list(addresses) {
        let holder = some(&row["holder"], "nobody");
        let previous = some(&row["previous"], "-");
        let fact = |key: &str| text(&row[key]);
        let mut cells = vec![
            fact("address"),
            holder,
            fact("since"),
            fact("reason"),
            previous,
            joined(&row["owners"], "nobody"),
        ];
        cells.extend(has_provider.then(|| provider(&row["provider"])));
        shown.add_row(cells);
    }
    or_none(addresses, &shown)
}

/// The cloud provider's view of an ingress address.
pub fn provider(status: &Value) -> String {
    let state = some(&status["state"], "-");
    match text(&status["detail"]).as_str() {
        "" => state,
        detail => format!("{state}: {detail}"),
    }
}

/// What was asked for, and who may hold what.
pub fn ingress_addresses(addresses: &Value) -> String {
    let mut shown = table(&["ADDRESS", "INTERFACE", "NODES", "SERVICES", "OWNERS"]);
    for row in list(addresses) {
        shown.add_row([
            text(&row["address"]),
            some(&row["interface"], "-"),
            joined(&row["constraints"], "all"),
            joined(&row["services"], "all"),
            joined(&row["owners"], "nobody"),
        ]);
    }
    or_none(addresses, &shown)
}

/// Who may connect to published ports.
pub fn allowed(answer: &Value) -> String {
    let default = joined(&answer["allow"], "all");
    let services = list(&answer["services"]);
    if services.is_empty() {
        return format!("published ports let in: {default}");
    }
    let mut shown = table(&["SERVICE", "LETS IN"]);
    for row in services {
        shown.add_row([text(&row["service"]), joined(&row["allow"], "all")]);
    }
    shown.add_row(["all others", default.as_str()]);
    shown.to_string()
}

/// Lists the services that accept IPv6 clients, and those that do not.
pub fn ingress_ipv6(answer: &Value) -> String {
    let state = |row: &Value| if row["enabled"] == true { "on" } else { "off" };
    let mut shown = table(&["SERVICE", "IPV6"]);
    for row in list(&answer["services"]) {
        shown.add_row([text(&row["service"]), state(row).to_string()]);
    }
    shown.add_row(["(default)", state(answer)]);
    if answer["enabled"] != true {
        return shown.to_string();
    }
    format!(
        "{shown}\nTasks must listen on [::]. 'skep status' warns about services that listen only on IPv4."
    )
}

fn or_none(addresses: &Value, shown: &Table) -> String {
    match list(addresses) {
        [] => "no ingress address: add one with 'skep ingress address add ADDRESS/PREFIX'".to_string(),
        _ => shown.to_string(),
    }
}

fn some(value: &Value, none: &str) -> String {
    Some(text(value))
        .filter(|text| !text.is_empty())
        .unwrap_or(none.to_string())
}

fn joined(values: &Value, none: &str) -> String {
    some(&Value::String(joined_words(list(values))), none)
}

pub fn joined_words(values: &[Value]) -> String {
    values.iter().map(text).collect::<Vec<_>>().join(", ")
}

pub fn rows_of(rows: &Value, header: &[&str], keys: &[&str]) -> Option<String> {
    let rows = list(rows);
    if rows.is_empty() {
        return None;
    }
    let mut table = table(header);
    for row in rows {
        table.add_row(keys.iter().map(|key| text(&row[*key])));
    }
    Some(table.to_string())
}

pub fn table(header: &[&str]) -> Table {
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    if !header.is_empty() {
        table.set_header(header);
    }
    table
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn drops_are_a_table_or_a_sentence() {
        assert_eq!(drops(&json!({"drops": []})), "no packet was dropped");
        let row = json!({"reason": "Land", "packets": 3, "meaning": "packet from an address to itself"});
        assert!(drops(&json!({"drops": [row]})).contains("address to itself"));
        assert_eq!(drops(&json!({"drops": [], "error": "not up"})), "not up");
    }

    #[test]
    fn a_tunnel_shows_whom_it_leads_to() {
        let peer = json!({"hostname": "n2", "address": "192.0.2.2", "tunnel": "240.0.0.2"});
        let shown = tunnel(&json!({"up": true, "error": null, "keys": ["AAAA="], "peers": [peer]}));
        assert!(shown.contains("AAAA=") && shown.contains("240.0.0.2"), "{shown}");
        assert!(tunnel(&json!({"up": false, "keys": []})).contains("no encrypted network"));
        assert_eq!(tunnel(&json!({"up": false, "error": "not up"})), "not up");
    }

    #[test]
    fn networks_that_are_not_encrypted_are_named() {
        let shown = encryption(&json!({"always": true, "plain": []}));
        assert!(shown.contains("every network is encrypted"), "{shown}");
        let shown = encryption(&json!({"always": false, "plain": ["app"]}));
        assert!(shown.ends_with("not encrypted: app"), "{shown}");
        assert_eq!(
            encryption(&json!({"always": false, "plain": []})).lines().count(),
            1
        );
    }

    #[test]
    fn flow_tables_show_their_limits() {
        let answer =
            json!({"tables": [{"table": "established", "used": 7, "limit": 131_072, "bytes": 22_020_096}]});
        let shown = flows(&answer);
        assert!(
            shown.contains("established") && shown.contains("131072"),
            "{shown}"
        );
        assert_eq!(flows(&json!({"tables": [], "error": "not up"})), "not up");
    }

    #[test]
    fn ingress_addresses_are_told_with_who_holds_them() {
        let held = json!([
            {"address": "192.0.2.9", "holder": "n2", "since": "2026-11-24T13:20:07Z", "reason": "lease of n1 ended",
             "previous": "n1", "owners": ["n2", "n3"]},
            {"address": "192.0.2.10", "holder": null, "since": null, "reason": null, "owners": []},
        ]);
        let lines: Vec<String> = ingress(&held).lines().map(words).collect();
        assert_eq!(lines[0], "ADDRESS HOLDER SINCE REASON PREVIOUS OWNERS");
        assert_eq!(
            lines[1],
            "192.0.2.9 n2 2026-11-24T13:20:07Z lease of n1 ended n1 n2, n3"
        );
        assert_eq!(lines[2], "192.0.2.10 nobody - nobody");
        let asked = json!([{"address": "192.0.2.9/24", "interface": "eth1", "constraints": ["node.role==worker"],
            "services": [], "owners": ["n1"]}]);
        let lines: Vec<String> = ingress_addresses(&asked).lines().map(words).collect();
        assert_eq!(lines[1], "192.0.2.9/24 eth1 node.role==worker all n1");
        assert!(ingress(&json!([])).starts_with("no ingress address"));
    }

    #[test]
    fn who_may_connect_is_told_for_services_with_a_label() {
        let shown = allowed(&json!({"allow": ["10.0.0.0/8", "fd00::/8"], "services": []}));
        assert_eq!(shown, "published ports let in: 10.0.0.0/8, fd00::/8");
        let answer = json!({"allow": ["all"], "services": [
            {"service": "db", "allow": ["10.0.0.0/8"]},
        ]});
        let lines: Vec<String> = allowed(&answer).lines().map(words).collect();
        assert_eq!(lines[1], "db 10.0.0.0/8");
        assert_eq!(lines[2], "all others all");
    }

    fn words(line: &str) -> String {
        line.split_whitespace().collect::<Vec<_>>().join(" ")
    }
}
