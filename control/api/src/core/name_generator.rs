//! Generates a name for a service that is created without one: `adjective_surname`, as in Swarm. Contains the
//! word lists.

const ADJECTIVES: [&str; 16] = [
    "amber", "brisk", "calm", "daring", "earnest", "fluent", "gentle", "honest", "keen", "lucid", "merry",
    "nimble", "patient", "quiet", "steady", "witty",
];
const SURNAMES: [&str; 16] = [
    "boole", "curie", "dijkstra", "euler", "franklin", "gauss", "hopper", "hypatia", "karlin", "lamport",
    "lovelace", "noether", "perlman", "shannon", "turing", "wilson",
];

/// Generates an unused name from the random number `seed`. Appends a number if every `adjective_surname` pair
/// is taken.
pub fn generate(seed: u64, is_taken: impl Fn(&str) -> bool) -> String {
    let pairs = (ADJECTIVES.len() * SURNAMES.len()) as u64;
    let start = seed % pairs;
    let mut number = 0;
    loop {
        for step in 0..pairs {
            let pair = ((start + step) % pairs) as usize;
            let adjective = ADJECTIVES[pair / SURNAMES.len()];
            let surname = SURNAMES[pair % SURNAMES.len()];
            let name = match number {
                0 => format!("{adjective}_{surname}"),
                _ => format!("{adjective}_{surname}{number}"),
            };
            if !is_taken(&name) {
                return name;
            }
        }
        number += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn never_generates_taken_name() {
        let mut taken = BTreeSet::new();
        for seed in 0..600 {
            let name = generate(seed * 7919, |name| taken.contains(name));
            assert!(taken.insert(name));
        }
    }
}
