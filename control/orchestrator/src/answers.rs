//! Ensures that a command is applied only once, even if a manager resends it after losing its leader. A duplicate gets the response of the first attempt.
//!
//! See Ongaro's thesis, 6.3. Responses do not expire. Instead, each command says which earlier responses its proposer no longer needs.

use std::collections::BTreeMap;
use std::sync::Arc;

use prost::Message;
use skep_model::{Applied, Code, Ticket};

use crate::refusal::refuse;

/// The maximum number of tracked proposers. A manager becomes a new proposer each time it starts. Above the limit, the least recently active proposer is evicted.
const PROPOSERS: usize = 256;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Answers(BTreeMap<u64, Proposer>);

#[derive(Clone, Debug, Default, PartialEq)]
struct Proposer {
    /// The Raft index of the proposer's last command.
    index: u64,
    /// The number of the oldest command whose response the proposer still needs.
    first_waiting: u64,
    answers: BTreeMap<u64, Arc<Applied>>,
}

#[derive(Clone, PartialEq, Message)]
pub struct ProposerRecord {
    #[prost(fixed64, tag = "1")]
    id: u64,
    #[prost(uint64, tag = "2")]
    index: u64,
    #[prost(uint64, tag = "3")]
    first_waiting: u64,
    #[prost(message, repeated, tag = "4")]
    answers: Vec<Answered>,
}

#[derive(Clone, PartialEq, Message)]
struct Answered {
    #[prost(uint64, tag = "1")]
    number: u64,
    #[prost(message, required, tag = "2")]
    applied: Applied,
}

impl Answers {
    /// Returns a response if the command was already applied or its proposer gave up waiting. Returns `None` if the command is new.
    pub fn find(&self, ticket: Ticket) -> Option<Applied> {
        let proposer = self.0.get(&ticket.proposer)?;
        if let Some(applied) = proposer.answers.get(&ticket.number) {
            return Some(Applied::clone(applied));
        }
        (ticket.number < proposer.first_waiting).then(|| Applied {
            refused: Some(refuse(
                Code::Unavailable,
                "nobody waits for this command any more",
            )),
            ..Applied::default()
        })
    }

    pub fn keep(&mut self, ticket: Ticket, applied: &Applied) {
        let proposer = self.0.entry(ticket.proposer).or_default();
        proposer.index = applied.index;
        proposer.first_waiting = proposer.first_waiting.max(ticket.first_waiting);
        proposer.answers = proposer.answers.split_off(&proposer.first_waiting);
        proposer.answers.insert(ticket.number, Arc::new(applied.clone()));
        if self.0.len() > PROPOSERS {
            let silent = self.0.iter().min_by_key(|(_, proposer)| proposer.index);
            if let Some(id) = silent.map(|(id, _)| *id) {
                self.0.remove(&id);
            }
        }
    }

    pub fn records(&self) -> Vec<ProposerRecord> {
        let answered = |(number, applied): (&u64, &Arc<Applied>)| Answered {
            number: *number,
            applied: Applied::clone(applied),
        };
        let record = |(id, proposer): (&u64, &Proposer)| ProposerRecord {
            id: *id,
            index: proposer.index,
            first_waiting: proposer.first_waiting,
            answers: proposer.answers.iter().map(answered).collect(),
        };
        self.0.iter().map(record).collect()
    }
}

impl FromIterator<ProposerRecord> for Answers {
    fn from_iter<I: IntoIterator<Item = ProposerRecord>>(records: I) -> Answers {
        let answered = |answered: Answered| (answered.number, Arc::new(answered.applied));
        let proposer = |record: ProposerRecord| {
            let proposer = Proposer {
                index: record.index,
                first_waiting: record.first_waiting,
                answers: record.answers.into_iter().map(answered).collect(),
            };
            (record.id, proposer)
        };
        Answers(records.into_iter().map(proposer).collect())
    }
}
