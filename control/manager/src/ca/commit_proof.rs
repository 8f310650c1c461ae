//! Creates and checks a proof that the swarm's log has reached a given entry. Nodes keep the proof and show
//! it to managers, so that a manager notices if its disk was rolled back. `raft/rollback_detection.rs`
//! handles that case.
//!
//! The proof is signed with a key that only managers have, so a node cannot claim a higher log index than a
//! manager has given it.

use ring::hmac::{HMAC_SHA256, Key, sign, verify};
use skep_model::CommitProof;

/// A domain separator, so that these signatures differ from any other use of the same key.
const DOMAIN: &[u8] = b"skep seen 1";

fn message(index: u64) -> Vec<u8> {
    [DOMAIN, &index.to_be_bytes()].concat()
}

/// Creates a proof that the log is committed up to `index`.
pub fn prove(key: &[u8], index: u64) -> CommitProof {
    let tag = sign(&Key::new(HMAC_SHA256, key), &message(index));
    CommitProof {
        index,
        signature: tag.as_ref().to_vec(),
    }
}

/// Verifies a proof. Proofs from before the last `--force-new-cluster` or restore are invalid.
pub fn is_valid(key: &[u8], proof: &CommitProof) -> bool {
    verify(
        &Key::new(HMAC_SHA256, key),
        &message(proof.index),
        &proof.signature,
    )
    .is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proof_is_invalid_for_higher_index() {
        let seen = prove(b"key", 7);
        assert!(is_valid(b"key", &seen));
        assert!(!is_valid(b"another", &seen));
        assert!(!is_valid(b"key", &CommitProof { index: 8, ..seen }));
    }
}
