//! Lists the patterns by which an egress rule can allow a DNS name.

use std::iter::once;

use super::rules::pattern_identity;

/// Returns the identities of all patterns that match the name, starting with the most specific one. The name
/// may be in any case, and has no final dot.
pub fn patterns_of(name: &str) -> Vec<u64> {
    let name = name.to_ascii_lowercase();
    // An escaped dot does not separate labels.
    let dots = name
        .match_indices('.')
        .filter(|(at, _)| *at != 0 && !name[..*at].ends_with('\\'));
    let wildcards = dots.map(|(at, _)| pattern_identity(&format!("*{}", &name[at..])));
    once(pattern_identity(&name)).chain(wildcards).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_matches_itself_and_the_wildcards_above_it() {
        let expected = ["api.pay.test", "*.pay.test", "*.test"].map(pattern_identity);
        assert_eq!(patterns_of("API.pay.test"), expected);
        let expected = [r"api\.pay.test", "*.test"].map(pattern_identity);
        assert_eq!(patterns_of(r"api\.pay.test"), expected);
    }
}
