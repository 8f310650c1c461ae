//! Numbers this manager's commands, so that a command is not applied twice if it is resent after a lost response. `swarm/src/core/answers.rs` keeps the responses for such retries.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use skep_model::Ticket;

pub struct Tickets {
    /// A random id, chosen anew at every start because the numbering restarts.
    proposer: u64,
    drawn: Mutex<Drawn>,
}

#[derive(Default)]
struct Drawn {
    last: u64,
    /// The numbers of the commands whose callers still wait for a result.
    waiting: BTreeSet<u64>,
}

/// A command that awaits its response. Once this is dropped, the state machine may forget the response.
pub struct Waiting<'a> {
    tickets: &'a Tickets,
    pub ticket: Ticket,
}

impl Default for Tickets {
    fn default() -> Tickets {
        Tickets {
            proposer: rand::random(),
            drawn: Mutex::default(),
        }
    }
}

impl Tickets {
    pub fn draw(&self) -> Waiting<'_> {
        let mut drawn = self.drawn.lock();
        drawn.last += 1;
        let number = drawn.last;
        drawn.waiting.insert(number);
        let ticket = Ticket {
            proposer: self.proposer,
            number,
            first_waiting: drawn.waiting.first().copied().unwrap_or(number),
        };
        Waiting {
            tickets: self,
            ticket,
        }
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.tickets.drawn.lock().waiting.remove(&self.ticket.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ticket_names_the_oldest_that_somebody_waits_for() {
        let tickets = Tickets::default();
        let (first, second) = (tickets.draw(), tickets.draw());
        assert_eq!((first.ticket.number, first.ticket.first_waiting), (1, 1));
        assert_eq!((second.ticket.number, second.ticket.first_waiting), (2, 1));
        drop(second);
        assert_eq!(tickets.draw().ticket.first_waiting, 1);
        drop(first);
        let last = tickets.draw().ticket;
        assert_eq!((last.number, last.first_waiting), (4, 4));
    }
}
