//! Defines how several commands are encoded in one log entry. `batcher.rs` decides which commands share an
//! entry.
//!
//! The commands of an entry are applied in order, and each is accepted or refused on its own. They all have
//! the entry's index, which also becomes the version of the objects that they change. Sharing a version is
//! safe, because nobody sees the state between two commands of an entry. The version that a command expects
//! therefore always comes from an earlier entry. If a preceding command in the same entry has changed the
//! object, the version check fails.

use prost::{DecodeError, Message};
use skep_model::Command;

use super::types::Proposal;

#[derive(Clone, PartialEq, Message)]
struct Batch {
    /// The encoded commands. [`Command`] never uses this protobuf tag, so a batch cannot be mistaken for a
    /// single command.
    #[prost(bytes = "vec", repeated, tag = "1000")]
    commands: Vec<Vec<u8>>,
}

/// Packs encoded commands into one entry. A single command is stored as is.
pub fn pack(commands: Vec<Vec<u8>>) -> Proposal {
    match <[Vec<u8>; 1]>::try_from(commands) {
        Ok([single]) => Proposal(single),
        Err(commands) => Proposal(Batch { commands }.encode_to_vec()),
    }
}

/// Decodes the commands of an entry. There is always at least one. A command that only a later version of
/// Skep knows has no `change`.
pub fn unpack(proposal: &Proposal) -> Result<Vec<Command>, DecodeError> {
    let single = Command::decode(proposal.0.as_slice())?;
    let commands = match single.change {
        Some(_) => Vec::new(),
        None => Batch::decode(proposal.0.as_slice())?.commands,
    };
    if commands.is_empty() {
        return Ok(vec![single]);
    }
    commands
        .iter()
        .map(|bytes| Command::decode(bytes.as_slice()))
        .collect()
}

#[cfg(test)]
mod tests {
    use skep_model::{Change, CreateNetwork};

    use super::*;

    fn command(now: i64) -> Command {
        Command {
            now,
            change: Some(Change::CreateNetwork(CreateNetwork::default())),
            request_id: None,
        }
    }

    /// These bytes are stored, and may never change.
    #[test]
    fn golden_bytes_of_a_batch() {
        assert_eq!(
            pack(vec![vec![7], vec![8, 9]]).0,
            [0xc2, 0x3e, 1, 7, 0xc2, 0x3e, 2, 8, 9]
        );
        assert_eq!(pack(vec![vec![7]]).0, [7]);
    }

    #[test]
    fn batch_round_trips_and_is_not_a_command() {
        let commands = [command(1), command(2)];
        let batch = pack(commands.iter().map(Message::encode_to_vec).collect());
        assert_eq!(unpack(&batch).unwrap(), commands);
        assert_eq!(Command::decode(batch.0.as_slice()).unwrap(), Command::default());
        assert_eq!(
            unpack(&Proposal(command(3).encode_to_vec())).unwrap(),
            [command(3)]
        );
        assert_eq!(unpack(&Proposal(Vec::new())).unwrap(), [Command::default()]);
    }
}
