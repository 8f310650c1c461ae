//! Groups the output of `nft --json list` by chain. Each reader interprets the rules for its own purpose.

use std::collections::BTreeMap;

use serde_json::Value;

/// A chain with its rules. Fields that nft omits, such as the hook of a regular chain, are empty.
#[derive(Debug, Default)]
pub struct NftChain<'a> {
    pub family: &'a str,
    pub table: &'a str,
    pub name: &'a str,
    /// `filter`, `nat` or `route`.
    pub kind: &'a str,
    pub hook: &'a str,
    pub policy: &'a str,
    pub rules: Vec<&'a Value>,
}

/// Whether this is the output of nft, in a known format.
pub fn is_listing(listing: &Value) -> bool {
    listing["nftables"].is_array()
}

/// Returns the chains, sorted by family, table and name.
pub fn chains(listing: &Value) -> Vec<NftChain<'_>> {
    let mut chains = BTreeMap::new();
    for (kind, name) in [("chain", "name"), ("rule", "chain")] {
        for object in objects(listing, kind) {
            let [family, table, name] = ["family", "table", name].map(|field| text(object, field));
            let chain = chains.entry((family, table, name)).or_insert_with(|| NftChain {
                family,
                table,
                name,
                ..NftChain::default()
            });
            match kind {
                "rule" => chain.rules.push(object),
                _ => {
                    [chain.kind, chain.hook, chain.policy] =
                        ["type", "hook", "policy"].map(|field| text(object, field))
                }
            }
        }
    }
    chains.into_values().collect()
}

/// Returns the family and the name of each table that may be switched off.
pub fn dormant_tables(listing: &Value) -> impl Iterator<Item = (&str, &str)> {
    let may_be_dormant = |table: &&Value| match &table["flags"] {
        // nft 1.0.6 prints an arbitrary string for a single flag, so an unknown one may mean `dormant`.
        Value::String(flag) => flag != "owner" && flag != "persist",
        Value::Array(flags) => flags.iter().any(|flag| flag == "dormant"),
        _ => false,
    };
    let tables = objects(listing, "table").filter(may_be_dormant);
    tables.map(|table| (text(table, "family"), text(table, "name")))
}

fn objects<'a>(listing: &'a Value, kind: &'a str) -> impl Iterator<Item = &'a Value> {
    let all = listing["nftables"].as_array().into_iter().flatten();
    all.filter_map(move |object| object.get(kind))
}

fn text<'a>(object: &'a Value, field: &str) -> &'a str {
    object[field].as_str().unwrap_or_default()
}
