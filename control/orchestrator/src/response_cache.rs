//! Ensures that a command is applied only once, even if a manager resends it after losing its leader. A
//! duplicate gets the response of the first attempt.
//!
//! See Ongaro's thesis, 6.3. Responses do not expire. Instead, each command says which earlier responses its
//! proposer no longer needs.

use std::collections::BTreeMap;
use std::sync::Arc;

use prost::Message;
use skep_model::{Applied, Code, RequestId};

use crate::errors::refuse;

/// The max number of proposers whose responses are cached. A proposer is a manager process, so a manager
/// counts as a new proposer each time it starts. Above the limit, the least recently active proposer is
/// evicted.
const MAX_PROPOSERS: usize = 256;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct ResponseCache(BTreeMap<u64, Proposer>);

#[derive(Clone, Debug, Default, PartialEq)]
struct Proposer {
    /// The Raft index of the proposer's last command.
    index: u64,
    /// The number of the oldest command whose response the proposer still needs.
    first_pending: u64,
    responses: BTreeMap<u64, Arc<Applied>>,
}

#[derive(Clone, PartialEq, Message)]
pub struct ProposerRecord {
    #[prost(fixed64, tag = "1")]
    id: u64,
    #[prost(uint64, tag = "2")]
    index: u64,
    #[prost(uint64, tag = "3")]
    first_pending: u64,
    #[prost(message, repeated, tag = "4")]
    responses: Vec<CachedResponse>,
}

#[derive(Clone, PartialEq, Message)]
struct CachedResponse {
    #[prost(uint64, tag = "1")]
    number: u64,
    #[prost(message, required, tag = "2")]
    applied: Applied,
}

impl ResponseCache {
    /// Returns a response if the command was already applied or its proposer gave up waiting. Returns `None`
    /// if the command is new.
    pub fn find(&self, request_id: RequestId) -> Option<Applied> {
        let proposer = self.0.get(&request_id.proposer)?;
        if let Some(applied) = proposer.responses.get(&request_id.number) {
            return Some(Applied::clone(applied));
        }
        (request_id.number < proposer.first_pending).then(|| Applied {
            rejection: Some(refuse(
                Code::Unavailable,
                "the proposer no longer waits for this command",
            )),
            ..Applied::default()
        })
    }

    pub fn insert(&mut self, request_id: RequestId, applied: &Applied) {
        let proposer = self.0.entry(request_id.proposer).or_default();
        proposer.index = applied.index;
        proposer.first_pending = proposer.first_pending.max(request_id.first_pending);
        proposer.responses = proposer.responses.split_off(&proposer.first_pending);
        proposer
            .responses
            .insert(request_id.number, Arc::new(applied.clone()));
        if self.0.len() > MAX_PROPOSERS {
            let oldest = self.0.iter().min_by_key(|(_, proposer)| proposer.index);
            if let Some(id) = oldest.map(|(id, _)| *id) {
                self.0.remove(&id);
            }
        }
    }

    pub fn records(&self) -> Vec<ProposerRecord> {
        let to_record = |(number, applied): (&u64, &Arc<Applied>)| CachedResponse {
            number: *number,
            applied: Applied::clone(applied),
        };
        let record = |(id, proposer): (&u64, &Proposer)| ProposerRecord {
            id: *id,
            index: proposer.index,
            first_pending: proposer.first_pending,
            responses: proposer.responses.iter().map(to_record).collect(),
        };
        self.0.iter().map(record).collect()
    }
}

impl FromIterator<ProposerRecord> for ResponseCache {
    fn from_iter<I: IntoIterator<Item = ProposerRecord>>(records: I) -> ResponseCache {
        let cached = |cached: CachedResponse| (cached.number, Arc::new(cached.applied));
        let proposer = |record: ProposerRecord| {
            let proposer = Proposer {
                index: record.index,
                first_pending: record.first_pending,
                responses: record.responses.into_iter().map(cached).collect(),
            };
            (record.id, proposer)
        };
        ResponseCache(records.into_iter().map(proposer).collect())
    }
}
