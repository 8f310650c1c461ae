//! The format of a recording. The tags and the hash must stay as they are, because recordings are never made
//! again.

use prost::Message;
use ring::digest::{Context, SHA256};
use skep_model::{Applied, Command};

use crate::snapshot;
use crate::state::ClusterState;

/// Encoded recordings can be concatenated.
#[derive(Message)]
pub struct Recording {
    #[prost(message, repeated, tag = "1")]
    pub steps: Vec<Step>,
}

/// A command and its result.
#[derive(Message)]
pub struct Step {
    /// The name of the test that has made the command.
    #[prost(string, tag = "1")]
    pub test: String,
    /// The state at the start of a sequence. The other steps continue with the state of the previous step.
    #[prost(bytes = "vec", optional, tag = "2")]
    pub snapshot: Option<Vec<u8>>,
    #[prost(uint64, tag = "3")]
    pub index: u64,
    #[prost(message, required, tag = "4")]
    pub command: Command,
    #[prost(fixed32, tag = "5")]
    pub hash: u32,
}

/// Hashes the response to a command, and the state after it. The hash is short, because hashes do not compress.
pub fn hash(applied: &Applied, state: &ClusterState) -> u32 {
    let mut context = Context::new(&SHA256);
    context.update(&applied.encode_length_delimited_to_vec());
    context.update(&snapshot::encode(state));
    u32::from_be_bytes(*context.finish().as_ref().first_chunk().unwrap())
}
