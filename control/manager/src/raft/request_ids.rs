//! Numbers this manager's commands, so that a command is not applied twice if it is resent after a lost
//! response. `control/orchestrator/src/response_cache.rs` keeps the responses for such retries.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use skep_model::RequestId;

pub struct RequestIds {
    /// A random id for this manager process. It changes at every start, because command numbering restarts
    /// too.
    proposer: u64,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    last: u64,
    /// The numbers of the commands whose callers still wait for a result.
    waiting: BTreeSet<u64>,
}

/// A command that awaits its response. Once this is dropped, the state machine may forget the response.
pub struct PendingRequest<'a> {
    ids: &'a RequestIds,
    pub request_id: RequestId,
}

impl Default for RequestIds {
    fn default() -> RequestIds {
        RequestIds {
            proposer: rand::random(),
            state: Mutex::default(),
        }
    }
}

impl RequestIds {
    pub fn allocate(&self) -> PendingRequest<'_> {
        let mut state = self.state.lock();
        state.last += 1;
        let number = state.last;
        state.waiting.insert(number);
        let request_id = RequestId {
            proposer: self.proposer,
            number,
            first_pending: state.waiting.first().copied().unwrap_or(number),
        };
        PendingRequest {
            ids: self,
            request_id,
        }
    }
}

impl Drop for PendingRequest<'_> {
    fn drop(&mut self) {
        self.ids.state.lock().waiting.remove(&self.request_id.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_id_carries_oldest_pending() {
        let request_ids = RequestIds::default();
        let first = request_ids.allocate();
        let second = request_ids.allocate();
        assert_eq!((first.request_id.number, first.request_id.first_pending), (1, 1));
        assert_eq!(
            (second.request_id.number, second.request_id.first_pending),
            (2, 1)
        );
        drop(second);
        assert_eq!(request_ids.allocate().request_id.first_pending, 1);
        drop(first);
        let last = request_ids.allocate().request_id;
        assert_eq!((last.number, last.first_pending), (4, 4));
    }
}
