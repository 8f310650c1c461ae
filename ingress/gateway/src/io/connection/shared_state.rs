//! State that a connection shares with its requests.

use std::fmt;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, Weak};

use http::HeaderValue;
use parking_lot::Mutex;
use pingora_core::protocols::raw_connect::ProxyDigest;
use tokio::time::Instant;

use crate::io::body_tracker::BodyTracker;
use crate::io::limits::{CANCEL_REFILL_INTERVAL, ConnectionPermit, MAX_CANCEL_BURST};
use crate::io::memory_budget::Reservation;

/// The state of one connection, shared with all its requests.
pub struct ConnectionState {
    pub peer: IpAddr,
    /// The `peer` address, formatted as a header value.
    pub peer_name: HeaderValue,
    /// Whether a PROXY header has named `peer`.
    pub is_proxied: bool,
    /// The version of TLS, such as `TLSv1_3`.
    pub tls: Option<&'static str>,
    pub permit: ConnectionPermit,
    /// Tracks the connection's own unsent bytes, and the bodies of its HTTP/1 requests.
    pub tracker: Arc<BodyTracker>,
    window: Mutex<Weak<Reservation>>,
    phase: AtomicU8,
    /// The state of the leaky bucket that limits cancelled requests: the time at which the bucket will be
    /// empty.
    cancels_expire_at: Mutex<Instant>,
}

/// What the connection expects from the client next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Phase {
    /// The head of a request.
    Head,
    Body,
    /// No input is expected until the response has been sent.
    Response,
    /// Any input is allowed, as in HTTP/2 or WebSocket.
    Streaming,
    /// The connection is being aborted, and accepts no more input.
    Aborted,
}

impl ConnectionState {
    pub fn new(peer: IpAddr, permit: ConnectionPermit, tracker: Arc<BodyTracker>) -> ConnectionState {
        let name = HeaderValue::from_str(&peer.to_string());
        ConnectionState {
            peer,
            peer_name: name.unwrap_or_else(|_| HeaderValue::from_static("unknown")),
            is_proxied: false,
            tls: None,
            permit,
            tracker,
            window: Mutex::default(),
            phase: AtomicU8::new(Phase::Head as u8),
            cancels_expire_at: Mutex::new(Instant::now()),
        }
    }

    /// Returns the shared state of the [`super::Connection`] that a request arrived on.
    pub fn from_digest(digest: Option<&pingora_core::protocols::Digest>) -> Option<&Arc<ConnectionState>> {
        let data = digest?.proxy_digest.as_ref()?.user_data.as_ref()?;
        data.downcast_ref()
    }

    /// Reserves memory for the HTTP/2 receive window. All uploads of a connection share these `bytes`.
    pub fn reserve_window(&self, bytes: u64) -> Arc<Reservation> {
        let mut window = self.window.lock();
        window.upgrade().unwrap_or_else(|| {
            let reservation = Arc::new(self.permit.account.reserve(bytes));
            *window = Arc::downgrade(&reservation);
            reservation
        })
    }

    pub fn phase(&self) -> Phase {
        match self.phase.load(Ordering::Relaxed) {
            0 => Phase::Head,
            1 => Phase::Body,
            2 => Phase::Response,
            3 => Phase::Streaming,
            _ => Phase::Aborted,
        }
    }

    pub fn set_phase(&self, phase: Phase) {
        self.phase.store(phase as u8, Ordering::Relaxed);
    }

    /// Counts an HTTP/2 request that the client cancelled. A client that cancels too fast is disconnected,
    /// because each request costs the gateway and a task some work (rapid reset attack).
    pub fn count_cancelled(&self) {
        let now = Instant::now();
        let mut expire_at = self.cancels_expire_at.lock();
        *expire_at = now.max(*expire_at) + CANCEL_REFILL_INTERVAL;
        if *expire_at > now + CANCEL_REFILL_INTERVAL * MAX_CANCEL_BURST {
            self.set_phase(Phase::Aborted);
        }
    }
}

/// Wraps the shared state in a `ProxyDigest`, which pingora passes to each request of a connection. pingora
/// intends that type for data about upstream proxies, but the gateway uses none.
pub fn digest(state: Arc<ConnectionState>) -> ProxyDigest {
    let (response, ()) = http::Response::new(()).into_parts();
    ProxyDigest::new(Box::new(response.into()), Some(Box::new(state)))
}

impl fmt::Debug for ConnectionState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.peer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::limits::{Limits, Timeouts};

    #[tokio::test(start_paused = true)]
    async fn request_cancellations_are_rate_limited() {
        let peer = IpAddr::from([192, 0, 2, 1]);
        let permit = Arc::new(Limits::new(None, 1, Timeouts::default()))
            .admit(peer, false)
            .unwrap();
        let tracker = BodyTracker::new(permit.account.clone());
        let link = ConnectionState::new(peer, permit, tracker);
        for _ in 0..10 {
            tokio::time::advance(CANCEL_REFILL_INTERVAL * MAX_CANCEL_BURST * 2).await;
            (0..MAX_CANCEL_BURST).for_each(|_| link.count_cancelled());
        }
        assert_ne!(link.phase(), Phase::Aborted);
        link.count_cancelled();
        assert_eq!(link.phase(), Phase::Aborted);
    }
}
