//! Makes HTTP/2 connections take turns when they bring many requests or frames at once.
//!
//! A request counts against the memory budget only once its async task runs. Without turns, a thread could first parse the requests of
//! all its connections. That can take much memory: a header of one byte on the wire takes 80 bytes once it is parsed.
//!
//! Small frames, such as pings, take no memory but time. Without turns, a connection could keep its thread for 100,000 of them at once.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tokio::sync::{Semaphore, oneshot};
use tokio::task::yield_now;

use crate::core::target::frames::Heads;

/// The bytes of memory for one parsed request, without its head.
const OF_REQUEST: usize = 4096;
/// The most bytes of memory for each byte of a head.
const OF_BYTE: usize = 80;
/// Each frame counts as this many bytes, so that a burst of over 256 frames needs a turn.
const OF_FRAME: usize = 256;
/// A burst of up to this many bytes needs no turn, because it fits into each connection's own memory.
const FREE: usize = 64 * 1024;

#[derive(Debug, Default)]
pub struct Burst {
    /// Memory for the heads that were read since the connection last had to wait.
    bytes: usize,
    turn: Option<oneshot::Receiver<()>>,
}

impl Burst {
    pub fn add(&mut self, heads: Heads) {
        self.bytes += heads.requests * OF_REQUEST + heads.bytes * OF_BYTE + heads.frames * OF_FRAME;
    }

    /// Call this when nothing is left to read from the client. The requests so far get their places before the connection runs again.
    pub fn end(&mut self) {
        self.bytes = 0;
    }

    /// Ready when the heads may be parsed.
    pub fn poll_turn(&mut self, context: &mut Context<'_>, turns: &Arc<Semaphore>) -> Poll<()> {
        if self.bytes > FREE {
            let turn = self.turn.get_or_insert_with(|| wait(turns.clone()));
            // An error means that the process ends.
            ready!(Pin::new(turn).poll(context)).ok();
            *self = Burst::default();
        }
        Poll::Ready(())
    }
}

/// A task of its own holds the turn, so that no client can keep it.
fn wait(turns: Arc<Semaphore>) -> oneshot::Receiver<()> {
    let (begin, turn) = oneshot::channel();
    tokio::spawn(async move {
        let _turn = turns.acquire().await;
        if begin.send(()).is_ok() {
            // First the connection runs, and then its new requests.
            yield_now().await;
            yield_now().await;
        }
    });
    turn
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;
    use crate::core::target::frames::Frames;

    #[tokio::test]
    async fn a_flood_of_frames_without_requests_waits_for_a_turn() {
        let ping = [0, 0, 8, 6, 0, 0, 0, 0, 0, 1, 2, 3, 4, 5, 6, 7, 8];
        let no_turns = Arc::new(Semaphore::new(0));
        for (pings, waits) in [(100, false), (1000, true)] {
            let bytes = [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(), ping.repeat(pings)].concat();
            let mut burst = Burst::default();
            burst.add(Frames::default().encode(&bytes, &mut Vec::new()));
            let turn = burst.poll_turn(&mut Context::from_waker(Waker::noop()), &no_turns);
            assert_eq!(turn.is_pending(), waits, "{pings} pings");
        }
    }
}
