//! `skep licences`: lists this program's third-party components with their versions, licences and source locations. `build.rs`
//! generates the list. The full licence texts are in the package.

use serde_json::{Value, json};
use skep_client::output::Format;

use super::show;

/// Name, version and licence in each line.
const PARTS: &str = include_str!(concat!(env!("OUT_DIR"), "/parts.tsv"));

/// # Errors
/// When the list cannot be printed as JSON.
pub fn run(format: Format) -> anyhow::Result<()> {
    let parts: Vec<Value> = PARTS.lines().filter_map(part).collect();
    format.print(parts.as_slice(), show::licences)
}

fn part(line: &str) -> Option<Value> {
    let mut columns = line.split('\t');
    let (name, version, licence) = (columns.next()?, columns.next()?, columns.next()?);
    let source = match name {
        "rust-std" => format!("https://github.com/rust-lang/rust/tree/{version}/library"),
        _ => format!("https://static.crates.io/crates/{name}/{name}-{version}.crate"),
    };
    Some(json!({"name": name, "version": version, "licence": licence, "source": source}))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_of_every_kind_are_there() {
        let parts: Vec<Value> = PARTS.lines().filter_map(part).collect();
        assert_eq!(parts.len(), PARTS.lines().count());
        let licence = |name: &str| {
            let part = parts.iter().find(|part| part["name"] == name);
            part.and_then(|part| part["licence"].as_str())
                .unwrap_or_else(|| panic!("{name} is missing"))
        };
        assert_eq!(licence("gotatun"), "MPL-2.0");
        assert_eq!(licence("wireguard-control"), "LGPL-2.1-or-later");
        // Only the eBPF programs have this one.
        assert_eq!(licence("aya-ebpf"), "MIT OR Apache-2.0");
        licence("rust-std");
        assert!(
            parts
                .iter()
                .all(|part| part["name"] != "skep-manager" && part["name"] != "syn")
        );
    }
}
