//! State that a connection shares with its requests.

use std::fmt;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, Weak};

use http::HeaderValue;
use parking_lot::Mutex;
use pingora_core::protocols::raw_connect::ProxyDigest;
use tokio::time::Instant;

use crate::io::limits::{CANCELLED, CANCELLED_EVERY, Ticket};
use crate::io::room::Load;
use crate::io::transit::Transit;

/// The state of one connection, shared with all its requests.
pub struct Link {
    pub peer: IpAddr,
    /// The `peer` address, formatted as a header value.
    pub peer_name: HeaderValue,
    /// The version of TLS, such as `TLSv1_3`.
    pub tls: Option<&'static str>,
    pub ticket: Ticket,
    /// Tracks the connection's own unsent bytes, and the bodies of its HTTP/1 requests.
    pub transit: Arc<Transit>,
    window: Mutex<Weak<Load>>,
    phase: AtomicU8,
    /// The time at which the leaky bucket that counts cancelled requests will be empty.
    forgiven: Mutex<Instant>,
}

/// What the connection expects from the client next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Phase {
    /// The head of a request.
    Head,
    Body,
    /// No input is expected until the response has been sent.
    Answer,
    /// Any input is allowed, as in HTTP/2 or WebSocket.
    Free,
    /// The connection is being aborted, and accepts no more input.
    Expelled,
}

impl Link {
    pub fn new(peer: IpAddr, ticket: Ticket, transit: Arc<Transit>) -> Link {
        let name = HeaderValue::from_str(&peer.to_string());
        Link {
            peer,
            peer_name: name.unwrap_or_else(|_| HeaderValue::from_static("unknown")),
            tls: None,
            ticket,
            transit,
            window: Mutex::default(),
            phase: AtomicU8::new(Phase::Head as u8),
            forgiven: Mutex::new(Instant::now()),
        }
    }

    /// Returns the shared state of the [`super::Connection`] that a request arrived on.
    pub fn of(digest: Option<&pingora_core::protocols::Digest>) -> Option<&Arc<Link>> {
        let data = digest?.proxy_digest.as_ref()?.user_data.as_ref()?;
        data.downcast_ref()
    }

    /// Reserves memory for the HTTP/2 receive window. All uploads of a connection share these `bytes`.
    pub fn window(&self, bytes: u64) -> Arc<Load> {
        let mut window = self.window.lock();
        window.upgrade().unwrap_or_else(|| {
            let load = Arc::new(self.ticket.place.load(bytes));
            *window = Arc::downgrade(&load);
            load
        })
    }

    pub fn phase(&self) -> Phase {
        match self.phase.load(Ordering::Relaxed) {
            0 => Phase::Head,
            1 => Phase::Body,
            2 => Phase::Answer,
            3 => Phase::Free,
            _ => Phase::Expelled,
        }
    }

    pub fn enter(&self, phase: Phase) {
        self.phase.store(phase as u8, Ordering::Relaxed);
    }

    /// Counts an HTTP/2 request that the client cancelled. A client that cancels too fast is disconnected, because each request costs the gateway and a task some work (rapid reset attack).
    pub fn count_cancelled(&self) {
        let now = Instant::now();
        let mut forgiven = self.forgiven.lock();
        *forgiven = now.max(*forgiven) + CANCELLED_EVERY;
        if *forgiven > now + CANCELLED_EVERY * CANCELLED {
            self.enter(Phase::Expelled);
        }
    }
}

/// Stores the shared state in the digest that pingora gives to each request of a connection. The digest is meant for upstream proxies, which the gateway does not use.
pub fn digest(link: Arc<Link>) -> ProxyDigest {
    let (response, ()) = http::Response::new(()).into_parts();
    ProxyDigest::new(Box::new(response.into()), Some(Box::new(link)))
}

impl fmt::Debug for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.peer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::limits::{Limits, Times};

    #[tokio::test(start_paused = true)]
    async fn a_client_may_take_back_many_requests_but_not_at_any_rate() {
        let peer = IpAddr::from([192, 0, 2, 1]);
        let ticket = Arc::new(Limits::new(None, 1, Times::default()))
            .admit(peer, false)
            .unwrap();
        let transit = Transit::new(ticket.place.clone());
        let link = Link::new(peer, ticket, transit);
        for _ in 0..10 {
            tokio::time::advance(CANCELLED_EVERY * CANCELLED * 2).await;
            (0..CANCELLED).for_each(|_| link.count_cancelled());
        }
        assert_ne!(link.phase(), Phase::Expelled);
        link.count_cancelled();
        assert_eq!(link.phase(), Phase::Expelled);
    }
}
