//! `skep licences`: lists the third-party components of all of Skep's programs, with their versions,
//! licences and source locations. `build.rs` generates the list. The full licence texts are in the package.

use skep_client::output::Format;

use super::json::Component;
use super::tables;

/// Each line has a name, a version and a licence, separated by tabs.
const COMPONENTS: &str = include_str!(concat!(env!("OUT_DIR"), "/parts.tsv"));

/// # Errors
/// Fails if the list cannot be serialized as JSON.
pub fn run(format: Format) -> anyhow::Result<()> {
    let components: Vec<Component> = COMPONENTS.lines().filter_map(parse_component).collect();
    format.print(&components, || table(&components))
}

fn parse_component(line: &'static str) -> Option<Component> {
    let mut columns = line.split('\t');
    let name = columns.next()?;
    let version = columns.next()?;
    let licence = columns.next()?;
    let source = match name {
        "rust-std" => format!("https://github.com/rust-lang/rust/tree/{version}/library"),
        _ => format!("https://static.crates.io/crates/{name}/{name}-{version}.crate"),
    };
    Some(Component {
        name,
        version,
        licence,
        source,
    })
}

fn table(components: &[Component]) -> String {
    let must_offer_source =
        |component: &&Component| component.licence.contains("GPL-") || component.licence == "MPL-2.0";
    let named: Vec<&str> = components
        .iter()
        .filter(must_offer_source)
        .map(|component| component.name)
        .collect();
    let rows = components.iter().map(|component| {
        [
            component.name,
            component.version,
            component.licence,
            &component.source,
        ]
    });
    format!(
        "Skep itself is under the Apache License 2.0. It contains these parts, unchanged. The MPL and the LGPL give you a right to\n\
         the source of {}, and to use Skep with a changed version of it.\n\n{}",
        named.join(", "),
        tables::render_table(&["PART", "VERSION", "LICENCE", "SOURCE"], rows).unwrap_or_default()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_all_kinds_of_components() {
        let parts: Vec<Component> = COMPONENTS.lines().filter_map(parse_component).collect();
        assert_eq!(parts.len(), COMPONENTS.lines().count());
        let licence = |name: &str| {
            let part = parts.iter().find(|part| part.name == name);
            part.map(|part| part.licence)
                .unwrap_or_else(|| panic!("{name} is missing"))
        };
        assert_eq!(licence("gotatun"), "MPL-2.0");
        assert_eq!(licence("wireguard-control"), "LGPL-2.1-or-later");
        // Only the eBPF programs have this one.
        assert_eq!(licence("aya-ebpf"), "MIT OR Apache-2.0");
        // Only the other programs have these.
        licence("crypto_secretbox");
        licence("pingora-core");
        licence("rustic_core");
        licence("rust-std");
        assert!(
            parts
                .iter()
                .all(|part| part.name != "skep-manager" && part.name != "syn")
        );
    }
}
