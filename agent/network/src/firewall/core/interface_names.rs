//! Replaces the interface indexes in an nft script with names.
//!
//! Administrators save their firewall with `nft list ruleset`, which includes Skep's tables. nft prints an
//! index as a name, and refuses the whole file if that interface does not exist, as at boot. A match on
//! `iifname` or `oifname` always loads.

use crate::core::nft_syntax::nft_set;

/// Rewrites each match such as `iif 7` or `oif != { 0, 7 }`. A match stays as it is if `name_of` does not
/// know an interface, or if nft would misread a name. No interface has the index 0.
pub fn replace_indexes<'a>(script: &str, name_of: impl Fn(u32) -> Option<&'a str>) -> String {
    let mut result = String::with_capacity(script.len());
    let mut rest = script;
    while let Some(at) = rest.find("if ") {
        let (before, after) = (&rest[..at + 2], &rest[at + 3..]);
        result += before;
        let is_match = before.ends_with("iif") || before.ends_with("oif");
        let operand = after.strip_prefix("!= ").unwrap_or(after);
        match is_match.then(|| names(operand, &name_of)).flatten() {
            Some((names, tail)) => {
                let operator = &after[..after.len() - operand.len()];
                result += &format!("name {operator}{names}");
                rest = tail;
            }
            None => rest = &rest[at + 2..],
        }
    }
    result + rest
}

/// Reads an index, or a set of them. Returns the set of their names, and the text that follows.
fn names<'a, 't>(text: &'t str, name_of: impl Fn(u32) -> Option<&'a str>) -> Option<(String, &'t str)> {
    let (indexes, tail) = match text.strip_prefix('{') {
        Some(set) => set.split_once('}')?,
        None => text.split_at(text.find(char::is_whitespace)?),
    };
    let mut names = Vec::new();
    for index in indexes.split(',').map(str::trim).filter(|index| *index != "0") {
        let name = name_of(index.parse().ok()?).filter(|name| !name.contains(['"', '*', '\\']))?;
        names.push(format!("\"{name}\""));
    }
    (!names.is_empty()).then(|| (nft_set(names), tail))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::firewall::core::samples;

    fn replaced(script: &str) -> String {
        replace_indexes(script, |index| {
            ["", "lo", "eth0", "br*"].get(index as usize).copied()
        })
    }

    #[test]
    fn indexes_become_names() {
        assert_eq!(
            replaced("\tiif 2 oif != { 0, 1, 2 } drop\n"),
            "\tiifname { \"eth0\" } oifname != { \"lo\", \"eth0\" } drop\n"
        );
    }

    #[test]
    fn other_text_stays() {
        for text in [
            "fib saddr . iif oif missing drop\n",
            "iif != { 0 } oif { 1, 9 } iif 3 oif \"lo\" accept\n",
            "meta iif . meta nfproto @set # if 2 rules match\n",
        ] {
            assert_eq!(replaced(text), text);
        }
    }

    #[test]
    fn no_rule_keeps_the_index_of_an_interface() {
        for script in samples::scripts() {
            let script = replaced(&script);
            for index in [
                "if 1",
                "if != 1",
                "if { 1",
                "if != { 1",
                "if { 0, 1",
                "if != { 0, 1",
                "fwd to 1",
            ] {
                assert!(!script.contains(index), "{index} in {script}");
            }
        }
    }
}
