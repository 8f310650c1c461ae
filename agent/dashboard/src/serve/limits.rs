//! Limits the number and lifetime of connections to the dashboard. A connection without a valid token is
//! closed after a few seconds, and can never evict an authenticated connection.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use skep_common::limiter::{FairLimiter, FairPermit, Limits};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

/// The connection limits. They apply separately to authenticated and unauthenticated connections.
const CONNECTION_LIMITS: Limits = Limits {
    max_total: 256,
    max_per_client: 64,
    grace: Duration::ZERO,
};
/// How long a connection may stay open without a valid token. A browser loads the dashboard's files before it
/// sends a token.
pub const UNAUTHENTICATED_TIMEOUT: Duration = Duration::from_secs(5);

/// Limits the number of connections.
pub struct ConnectionLimiter {
    unauthenticated: FairLimiter,
    authenticated: FairLimiter,
}

/// The permit of one connection.
pub struct ConnectionPermit {
    client: IpAddr,
    authenticated: FairLimiter,
    state: watch::Sender<PermitState>,
}

struct PermitState {
    slot: Arc<FairPermit>,
    is_authenticated: bool,
    expires_at: Instant,
}

impl Default for ConnectionLimiter {
    fn default() -> ConnectionLimiter {
        ConnectionLimiter {
            unauthenticated: FairLimiter::new(CONNECTION_LIMITS),
            authenticated: FairLimiter::new(CONNECTION_LIMITS),
        }
    }
}

impl ConnectionLimiter {
    pub fn acquire(&self, client: IpAddr) -> ConnectionPermit {
        let state = PermitState {
            slot: self.unauthenticated.acquire(client).into(),
            is_authenticated: false,
            expires_at: Instant::now() + UNAUTHENTICATED_TIMEOUT,
        };
        ConnectionPermit {
            client,
            authenticated: self.authenticated.clone(),
            state: watch::Sender::new(state),
        }
    }
}

impl ConnectionPermit {
    /// Marks the connection as authenticated. `valid` is the token's remaining lifetime.
    pub fn mark_authenticated(&self, valid: Duration) {
        self.state.send_modify(|state| {
            if !state.is_authenticated {
                state.is_authenticated = true;
                state.slot = self.authenticated.acquire(self.client).into();
            }
            state.slot.renew();
            state.expires_at = state.expires_at.max(Instant::now() + valid);
        });
    }

    /// Waits until `grace` has passed since the connection expired. A connection expires with its token, or
    /// after [`UNAUTHENTICATED_TIMEOUT`] if it presents none.
    pub async fn expired(&self, grace: Duration) {
        let until = || self.state.borrow().expires_at + grace;
        while Instant::now() < until() {
            sleep_until(until()).await;
        }
    }

    /// Waits until the connection is evicted in favor of another one.
    pub async fn evicted(&self) {
        let mut state = self.state.subscribe();
        loop {
            let slot = state.borrow_and_update().slot.clone();
            let has_moved = slot.run_until_evicted(state.changed()).await.is_some();
            if !has_moved && self.state.borrow().slot.is_evicted() {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    const CLIENT: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);
    const HOUR: Duration = Duration::from_secs(3600);

    #[tokio::test(start_paused = true)]
    async fn connection_stays_open_until_token_expires() {
        let limiter = ConnectionLimiter::default();
        let unauthenticated = limiter.acquire(CLIENT);
        let authenticated = limiter.acquire(CLIENT);
        authenticated.mark_authenticated(HOUR);
        assert!(
            timeout(
                2 * UNAUTHENTICATED_TIMEOUT,
                unauthenticated.expired(Duration::ZERO)
            )
            .await
            .is_ok()
        );
        assert!(
            timeout(HOUR / 2, authenticated.expired(Duration::ZERO))
                .await
                .is_err()
        );
        assert!(timeout(HOUR, authenticated.expired(Duration::ZERO)).await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn per_client_limit_applies_to_authenticated_clients() {
        let limiter = ConnectionLimiter::default();
        let connect = |_| {
            let permit = limiter.acquire(CLIENT);
            permit.mark_authenticated(HOUR);
            permit
        };
        let all: Vec<ConnectionPermit> = (0..=CONNECTION_LIMITS.max_per_client).map(connect).collect();
        assert!(timeout(HOUR, all[0].evicted()).await.is_ok());
        assert!(timeout(HOUR, all[1].evicted()).await.is_err());
    }
}
