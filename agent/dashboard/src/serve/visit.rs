//! Limits the number and lifetime of connections to the live page. A connection without a valid token is closed after a few seconds.
//! A connection without a valid token can never evict a connection that has one.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use skep_common::limiter::{Limits, Place, Places};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

/// The connection limits. They apply separately to authenticated and unauthenticated connections.
const CONNECTIONS: Limits = Limits {
    in_all: 256,
    of_one: 64,
    grace: Duration::ZERO,
};
/// How long a connection may stay open without a valid token. A browser loads the dashboard's files before it sends a token.
pub const WITHOUT_TOKEN: Duration = Duration::from_secs(5);

/// Limits the number of connections.
pub struct Visits {
    strangers: Places,
    guests: Places,
}

/// The permit of one connection.
pub struct Visit {
    client: IpAddr,
    guests: Places,
    standing: watch::Sender<Standing>,
}

struct Standing {
    place: Arc<Place>,
    has_shown_token: bool,
    until: Instant,
}

impl Default for Visits {
    fn default() -> Visits {
        Visits {
            strangers: Places::new(CONNECTIONS),
            guests: Places::new(CONNECTIONS),
        }
    }
}

impl Visits {
    pub fn begin(&self, client: IpAddr) -> Visit {
        let standing = Standing {
            place: self.strangers.take(client).into(),
            has_shown_token: false,
            until: Instant::now() + WITHOUT_TOKEN,
        };
        Visit {
            client,
            guests: self.guests.clone(),
            standing: watch::Sender::new(standing),
        }
    }
}

impl Visit {
    /// Records that a request presented a token that is valid for this long.
    pub fn admit(&self, valid: Duration) {
        self.standing.send_modify(|standing| {
            if !standing.has_shown_token {
                standing.has_shown_token = true;
                standing.place = self.guests.take(self.client).into();
            }
            standing.place.renew();
            standing.until = standing.until.max(Instant::now() + valid);
        });
    }

    /// Waits until `grace` after the connection has expired for lack of a valid token.
    pub async fn overdue(&self, grace: Duration) {
        let until = || self.standing.borrow().until + grace;
        while Instant::now() < until() {
            sleep_until(until()).await;
        }
    }

    /// Waits until the connection is evicted in favor of another one.
    pub async fn pushed_out(&self) {
        let mut standing = self.standing.subscribe();
        loop {
            let place = standing.borrow_and_update().place.clone();
            let has_moved = place.hold(standing.changed()).await.is_some();
            if !has_moved && self.standing.borrow().place.is_lost() {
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
    async fn a_connection_stays_as_long_as_its_token_is_valid() {
        let visits = Visits::default();
        let (stranger, guest) = (visits.begin(CLIENT), visits.begin(CLIENT));
        guest.admit(HOUR);
        assert!(
            timeout(2 * WITHOUT_TOKEN, stranger.overdue(Duration::ZERO))
                .await
                .is_ok()
        );
        assert!(timeout(HOUR / 2, guest.overdue(Duration::ZERO)).await.is_err());
        assert!(timeout(HOUR, guest.overdue(Duration::ZERO)).await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_with_a_token_has_a_share_too() {
        let visits = Visits::default();
        let begin = |_| {
            let visit = visits.begin(CLIENT);
            visit.admit(HOUR);
            visit
        };
        let all: Vec<Visit> = (0..=CONNECTIONS.of_one).map(begin).collect();
        assert!(timeout(HOUR, all[0].pushed_out()).await.is_ok());
        assert!(timeout(HOUR, all[1].pushed_out()).await.is_err());
    }
}
