//! Grants or denies claims to a floating IP, so that only one node has the grant at a time. Also sets
//! how long an agent waits after its start before it grants anything. `claiming.rs` sends the claims.

use std::time::Duration;

use crate::core::message::{Claim, Verdict};

/// The duration of a grant. During this time, the observer denies the claims of other nodes.
pub const LEASE: Duration = Duration::from_millis(400);

/// This node's vote on one address.
#[derive(Debug)]
pub struct Observer {
    /// When the agent started. Grants from before that time are forgotten.
    started: Duration,
    /// When this node became an observer.
    appointed: Duration,
    grant: Option<Grant>,
}

#[derive(Clone, Copy, Debug)]
struct Grant {
    to: u32,
    until: Duration,
    /// The number of the latest granted claim.
    number: u64,
    /// The holder that transferred this grant. That holder may take the grant back until the receiving node
    /// claims it.
    reserved_by: Option<u32>,
    /// The node that held the address before it transferred this grant. Its lease may still be valid, so it
    /// gets the grant back if the receiving node releases the grant early.
    predecessor: Option<Predecessor>,
}

#[derive(Clone, Copy, Debug)]
struct Predecessor {
    holder: u32,
    until: Duration,
}

impl Observer {
    pub fn new(started: Duration, appointed: Duration) -> Self {
        Self {
            started,
            appointed,
            grant: None,
        }
    }

    pub fn appoint(&mut self, now: Duration) {
        self.appointed = now;
    }

    /// Grants or denies a claim. `is_owner` means that the claimant may hold the address.
    ///
    /// `is_one_of_two` means that there are only two observers. This node then grants the current holder's
    /// claim without the usual wait after a restart. Any grant that this node has forgotten went to one of
    /// the two observers.
    pub fn decide(
        &mut self,
        from: u32,
        claim: &Claim,
        is_owner: bool,
        is_one_of_two: bool,
        now: Duration,
    ) -> Verdict {
        let holds = claim.tenure.is_some();
        let mut predecessor = None;
        if let Some(grant) = self.grant.filter(|grant| now < grant.until) {
            let is_taken_back = holds && grant.reserved_by == Some(from);
            if grant.to != from && !is_taken_back {
                return Verdict::Denied {
                    to: Some(grant.to),
                    left: grant.until - now,
                };
            }
            predecessor = grant.predecessor.filter(|_| !is_taken_back);
        } else {
            let wait_until = if claim.renews || (holds && is_one_of_two) {
                Duration::ZERO
            } else if holds {
                self.started + LEASE
            } else {
                self.started.max(self.appointed) + LEASE
            };
            if now < wait_until || !(is_owner || holds) {
                let left = wait_until.saturating_sub(now);
                return Verdict::Denied { to: None, left };
            }
        }
        self.grant = Some(Grant {
            to: from,
            until: now + LEASE,
            number: claim.number,
            reserved_by: None,
            predecessor,
        });
        Verdict::Granted
    }

    /// Moves the grant from the holder to `to`, at the holder's request.
    pub fn transfer(&mut self, from: u32, number: u64, to: u32, now: Duration) {
        let Some(grant) = self.grant.as_mut() else {
            return;
        };
        let is_own = grant.to == from && grant.number <= number;
        // `from` has transferred the grant before, but the receiving node has not claimed it yet.
        let is_reserved = grant.reserved_by == Some(from);
        if (is_own || is_reserved) && now < grant.until {
            let previous = Predecessor {
                holder: from,
                until: grant.until,
            };
            *grant = Grant {
                to,
                until: now + LEASE,
                number: 0,
                reserved_by: Some(from),
                predecessor: if is_reserved {
                    grant.predecessor
                } else {
                    Some(previous)
                },
            };
        }
    }

    /// Releases the grant of `from`, if the granted claim's number is at most `number`.
    pub fn release(&mut self, from: u32, number: u64, now: Duration) {
        let Some(grant) = self.grant else { return };
        let predecessor = grant
            .predecessor
            .filter(|predecessor| predecessor.holder != from && now < predecessor.until);
        let is_released = grant.to == from && grant.number <= number;
        self.grant = if grant.reserved_by == Some(from) {
            None
        } else if is_released {
            predecessor.map(|predecessor| Grant {
                to: predecessor.holder,
                until: predecessor.until,
                number: 0,
                reserved_by: None,
                predecessor: None,
            })
        } else {
            Some(Grant { predecessor, ..grant })
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    fn claim(number: u64) -> Claim {
        Claim {
            index: 1,
            epoch: 1,
            observers: 0,
            number,
            renews: false,
            tenure: None,
        }
    }

    fn request_grant(observer: &mut Observer, from: u32, number: u64, at: u64) -> Verdict {
        observer.decide(from, &claim(number), true, false, ms(at))
    }

    /// Node 1 holds by a grant of 1000 ms, and hands over to node 2 at 1100 ms.
    fn handed_over() -> Observer {
        let mut observer = Observer::new(Duration::ZERO, Duration::ZERO);
        assert_eq!(request_grant(&mut observer, 1, 7, 1000), Verdict::Granted);
        observer.transfer(1, 7, 2, ms(1100));
        observer
    }

    #[test]
    fn grant_released_by_transferee_returns_to_previous_holder() {
        for claims in [false, true] {
            let mut observer = handed_over();
            if claims {
                assert_eq!(request_grant(&mut observer, 2, 1, 1110), Verdict::Granted);
            }
            observer.release(2, 1, ms(1120));
            let left = ms(1400 - 1130);
            assert_eq!(
                request_grant(&mut observer, 3, 1, 1130),
                Verdict::Denied { to: Some(1), left }
            );
            assert_eq!(request_grant(&mut observer, 3, 2, 1400), Verdict::Granted);
        }
    }

    #[test]
    fn release_frees_grant_unless_transferee_claimed_it() {
        let mut observer = handed_over();
        observer.release(1, 7, ms(1120));
        assert_eq!(request_grant(&mut observer, 3, 1, 1130), Verdict::Granted);

        let mut observer = handed_over();
        assert_eq!(request_grant(&mut observer, 2, 1, 1110), Verdict::Granted);
        observer.release(1, 7, ms(1120));
        let left = ms(1510 - 1130);
        assert_eq!(
            request_grant(&mut observer, 3, 1, 1130),
            Verdict::Denied { to: Some(2), left }
        );
        observer.release(2, 1, ms(1140));
        assert_eq!(request_grant(&mut observer, 3, 2, 1150), Verdict::Granted);
    }
}
