//! Generates the ids of services, tasks and other objects, with the same length and characters as in Swarm.
//!
//! Raft and node numbers come from counters in the replicated state and are never reused.

/// The id of a Raft member. Ids are never reused: a wiped manager that joins again gets a new one.
pub type RaftId = u64;

/// Length of an object id.
pub const ID_LEN: usize = 25;
const ALPHABET: &[u8; 36] = b"0123456789abcdefghijklmnopqrstuvwxyz";

/// An object id made from 16 random bytes.
pub fn object_id(random: [u8; 16]) -> String {
    let mut value = u128::from_be_bytes(random);
    let mut text = [b'0'; ID_LEN];
    for digit in text.iter_mut().rev() {
        *digit = ALPHABET[(value % 36) as usize];
        value /= 36;
    }
    text.iter().map(|&b| b as char).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_have_swarm_form() {
        assert_eq!(object_id([0; 16]), "0".repeat(25));
        assert_eq!(object_id([255; 16]), "f5lxx1zz5pnorynqglhzmsp33");
        assert_ne!(object_id([1; 16]), object_id([2; 16]));
    }
}
