//! Formats the nft expressions that match interfaces.
//!
//! Administrators save their firewall with `nft list ruleset`, which includes Skep's tables. nft prints an
//! index as a name, and refuses the whole file if that interface does not exist, as at boot. A match on
//! `iifname` or `oifname` always loads.

use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet};

use crate::core::nft_syntax::nft_set;

/// The host's interface names, by index. An expression has the indexes instead if a name is missing here, or if
/// nft would misread it.
#[derive(Debug, Clone, Default)]
pub struct InterfaceNames(pub BTreeMap<u32, String>);

impl InterfaceNames {
    pub fn input(&self, indexes: impl IntoIterator<Item: Borrow<u32>>) -> String {
        self.expression("iif", "", indexes)
    }

    pub fn other_input(&self, indexes: impl IntoIterator<Item: Borrow<u32>>) -> String {
        self.expression("iif", "!= ", indexes)
    }

    pub fn output(&self, indexes: impl IntoIterator<Item: Borrow<u32>>) -> String {
        self.expression("oif", "", indexes)
    }

    pub fn other_output(&self, indexes: impl IntoIterator<Item: Borrow<u32>>) -> String {
        self.expression("oif", "!= ", indexes)
    }

    fn expression(&self, key: &str, operator: &str, indexes: impl IntoIterator<Item: Borrow<u32>>) -> String {
        let mut indexes: BTreeSet<u32> = indexes.into_iter().map(|index| *index.borrow()).collect();
        indexes.remove(&0);
        if indexes.is_empty() {
            // nft has no empty sets, and no interface has the index 0.
            indexes.insert(0);
        }
        let quoted = |index: &u32| {
            let name = self
                .0
                .get(index)
                .filter(|name| !name.contains(['"', '*', '\\']))?;
            Some(format!("\"{name}\""))
        };
        match indexes.iter().map(quoted).collect::<Option<Vec<_>>>() {
            Some(names) => format!("{key}name {operator}{}", nft_set(names)),
            None => format!("{key} {operator}{}", nft_set(&indexes)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_used_if_all_are_safe() {
        let names = InterfaceNames((1..).zip(["lo", "eth0", "br*"].map(String::from)).collect());
        assert_eq!(
            names.other_output([0_u32, 1, 2]),
            r#"oifname != { "lo", "eth0" }"#
        );
        assert_eq!(names.other_input(None::<u32>), "iif != { 0 }");
        assert_eq!(names.output([1_u32, 9]), "oif { 1, 9 }");
        assert_eq!(names.input([3_u32]), "iif { 3 }");
    }
}
