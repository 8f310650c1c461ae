//! Reads the output of `nft list`, to find the host's own rules for incoming IPv6 packets.

/// Returns the family, table and name of other programs' chains that filter incoming IPv6 packets. `listed`
/// is the output of `nft list chains`.
pub fn input_chains(listed: &str) -> Vec<[&str; 3]> {
    let (mut family, mut table, mut chain) = ("", "", "");
    let mut found = Vec::new();
    for line in listed.lines() {
        let words: Vec<&str> = line.split_whitespace().collect();
        match words[..] {
            ["table", new_family, name, ..] => (family, table) = (new_family, name),
            ["chain", name, ..] => chain = name,
            ["type", "filter", "hook", "input", ..] => found.push([family, table, chain]),
            _ => {}
        }
    }
    found.retain(|[family, table, _]| matches!(*family, "ip6" | "inet") && !table.starts_with("skep"));
    found
}

/// Whether a chain has a rule or the policy `drop`. `listed` is the output of `nft list chain`.
pub fn may_block(listed: &str) -> bool {
    let lines = listed.lines().map(str::trim);
    let mut body = lines.skip_while(|line| !line.starts_with("type filter hook "));
    let accepts = body.next().is_some_and(|line| line.ends_with("policy accept;"));
    !accepts || body.any(|line| !matches!(line, "" | "}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(name: &str, chain: &str, body: &str) -> String {
        format!("table {name} {{\n\tchain {chain} {{\n\t\t{body}\n\t}}\n}}\n")
    }

    #[test]
    fn finds_the_ipv6_input_filters_of_other_programs() {
        let input = "type filter hook input priority filter + 10; policy accept;";
        let listed = [
            table("inet skep", "skep_loopback_restored", input),
            table("ip filter", "INPUT", input),
            table("ip6 filter", "INPUT", input),
            table("ip6 filter", "FORWARD", &input.replace("input", "forward")),
            table("ip6 nat", "INPUT", &input.replace("type filter", "type nat")),
            table("inet firewalld", "filter_INPUT", input),
        ];
        assert_eq!(
            input_chains(&listed.concat()),
            [["ip6", "filter", "INPUT"], ["inet", "firewalld", "filter_INPUT"]]
        );
    }

    #[test]
    fn only_an_empty_chain_that_accepts_is_open() {
        let blocks = |rest: &str| {
            let body = format!("type filter hook input priority filter; {rest}");
            may_block(&table("inet filter", "input", &body))
        };
        assert!(!blocks("policy accept;"));
        assert!(blocks("policy drop;"));
        assert!(blocks("policy accept;\n\t\ttcp dport 8080 drop"));
        assert!(may_block(""), "unknown output must fail closed");
    }
}
