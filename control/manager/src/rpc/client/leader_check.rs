//! Decides whether a node keeps waiting for a silent manager. The manager may only be an overloaded leader.
//! Reconnecting would add to its load, with a TLS handshake and a complete set of assignments for each node.
//! So the node asks the other managers, which still receive the leader's heartbeats. The node keeps its
//! session as long as they report the same leader.
//!
//! This file handles only a manager whose host still responds. `rpc/channel.rs` ends the connection to a dead
//! host.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, sleep_until};
use tonic::transport::Channel;

use crate::rpc::channel::{ANY_MANAGER, Credentials, Dialer, Kind, call_with_timeout};
use crate::rpc::connection_gate::LastRead;
use crate::rpc::wire::dispatcher_client::DispatcherClient;

/// How long the leader may be silent before the node queries the other managers about it. A healthy manager
/// responds to a ping every second. The other managers give up on a frozen leader when its lease has expired
/// (`raft/timing.rs`), so this is longer than both times together.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(4);
/// Delay before the node queries the other managers again.
const RECHECK_DELAY: Duration = Duration::from_secs(4);
const QUERY_TIMEOUT: Duration = Duration::from_secs(4);
/// If a manager has not responded after this time, the node also queries the next manager.
const HEDGE_DELAY: Duration = Duration::from_secs(1);
/// After this long without a query, the node closes its connection to the other manager.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Lets a node ask the managers who the leader is.
pub trait LeaderLookup {
    /// Returns the managers' addresses, in the order in which to query them.
    fn addresses(&self) -> Vec<String>;
    /// Returns the leader's address according to the manager at `address`. The string is empty if that
    /// manager knows no leader. Returns `None` if the manager did not respond.
    fn leader(&self, address: &str) -> impl Future<Output = Option<String>> + Send;
    /// Closes the connection that was cached for further queries.
    fn disconnect(&self) {}
}

#[derive(Clone)]
pub struct RpcLeaderLookup {
    pub dialer: Dialer,
    pub credentials: Credentials,
    /// The address and the connection of the manager that last responded. While a leader is slow, all nodes
    /// query every few seconds, and a TLS handshake for each query would overload the other managers too.
    pub cached: Arc<Mutex<Option<(String, Channel)>>>,
}

impl LeaderLookup for RpcLeaderLookup {
    fn addresses(&self) -> Vec<String> {
        let mut addresses = self.credentials.shuffled_managers();
        let cached = self.cached.lock();
        addresses.sort_by_key(|address| {
            cached
                .as_ref()
                .is_none_or(|(cached_address, _)| cached_address != address)
        });
        addresses
    }

    async fn leader(&self, address: &str) -> Option<String> {
        let cached = self
            .cached
            .lock()
            .take()
            .filter(|(cached_address, _)| cached_address == address);
        let channel = match cached {
            Some((_, channel)) => channel,
            // Use a bulk channel. It sends no pings, so keeping the connection open costs almost nothing.
            None => self
                .dialer
                .with_kind(Kind::Bulk)
                .channel(address, ANY_MANAGER)
                .ok()?,
        };
        let mut client = DispatcherClient::new(channel.clone());
        let response = call_with_timeout(QUERY_TIMEOUT, (), |request| client.get_leader(request)).await;
        let leader = response.ok()?.leader;
        *self.cached.lock() = Some((address.to_string(), channel));
        Some(leader)
    }

    fn disconnect(&self) {
        *self.cached.lock() = None;
    }
}

/// Waits until the manager at `address` is silent and the other managers say that it is not the leader.
/// Returns the reason, for users.
pub async fn until_replaced(managers: &impl LeaderLookup, address: &str, last_read: &LastRead) -> String {
    let mut last_query = Instant::now();
    loop {
        if last_query.elapsed() > IDLE_TIMEOUT {
            managers.disconnect();
        }
        let silent_at = last_read.at() + SILENCE_TIMEOUT;
        if Instant::now() < silent_at {
            sleep_until(silent_at).await;
        } else if is_replaced(managers, address).await && last_read.at().elapsed() >= SILENCE_TIMEOUT {
            return "the manager does not respond, and the other managers report that it is not the leader"
                .to_string();
        } else {
            last_query = Instant::now();
            sleep(RECHECK_DELAY).await;
        }
    }
}

/// Whether the other managers report a different leader, or no leader. Returns false if none of them
/// responds, because the node then has no other manager to connect to.
async fn is_replaced(managers: &impl LeaderLookup, address: &str) -> bool {
    let mut others = managers.addresses();
    others.retain(|other| other != address);
    let mut queries = FuturesUnordered::new();
    let mut is_unknown = false;
    let mut others = others.iter();
    loop {
        queries.extend(others.next().map(|other| managers.leader(other)));
        let response = tokio::select! {
            biased;
            response = queries.next() => response,
            () = sleep(HEDGE_DELAY), if others.len() > 0 => continue,
        };
        match response {
            // A manager that knows no leader may be partitioned itself, so keep querying the others.
            Some(Some(leader)) if leader.is_empty() => is_unknown = true,
            Some(Some(leader)) => return leader != address,
            Some(None) => {}
            None => return is_unknown,
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    const FROZEN: Option<&str> = Some("frozen");

    /// The node waits for the manager `a`. The managers `b` and `c` give these responses after 100 ms. The
    /// response [`FROZEN`] never arrives.
    struct Scripted {
        responses: Mutex<[Option<&'static str>; 2]>,
        query_count: Mutex<u32>,
    }

    impl LeaderLookup for Scripted {
        fn addresses(&self) -> Vec<String> {
            ["a", "b", "c"].map(String::from).to_vec()
        }

        async fn leader(&self, address: &str) -> Option<String> {
            assert_ne!(address, "a", "the silent manager gets no more work");
            *self.query_count.lock() += 1;
            sleep(Duration::from_millis(100)).await;
            let response = self.responses.lock()[usize::from(address == "c")];
            if response == FROZEN {
                sleep(QUERY_TIMEOUT).await;
                return None;
            }
            response.map(String::from)
        }
    }

    fn responding(responses: [Option<&'static str>; 2]) -> Scripted {
        Scripted {
            responses: Mutex::new(responses),
            query_count: Mutex::default(),
        }
    }

    async fn leaves_within(seconds: u64, managers: &Scripted, last_read: &LastRead) -> bool {
        let leaving = until_replaced(managers, "a", last_read);
        timeout(Duration::from_secs(seconds), leaving).await.is_ok()
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_stays_with_a_slow_leader() {
        for responses in [[Some("a"), Some("a")], [Some(""), Some("a")], [None, None]] {
            let managers = responding(responses);
            assert!(!leaves_within(60, &managers, &LastRead::now()).await);
            assert!(*managers.query_count.lock() <= 30, "{responses:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_leaves_a_frozen_leader_within_five_seconds() {
        for responses in [[Some("b"), Some("b")], [None, Some("c")], [Some(""), None]] {
            let leaves = leaves_within(5, &responding(responses), &LastRead::now()).await;
            assert!(leaves, "{responses:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn second_frozen_manager_adds_one_second() {
        assert!(leaves_within(6, &responding([FROZEN, Some("c")]), &LastRead::now()).await);
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_leaves_a_slow_leader_that_is_replaced_later() {
        let managers = responding([Some("a"); 2]);
        let last_read = LastRead::now();
        let election = async {
            sleep(Duration::from_secs(10)).await;
            *managers.responses.lock() = [Some("b"); 2];
        };
        assert!(tokio::join!(leaves_within(15, &managers, &last_read), election).0);
    }

    #[tokio::test(start_paused = true)]
    async fn no_queries_while_leader_responds() {
        let managers = responding([Some("b"); 2]);
        let last_read = LastRead::now();
        let pongs = async {
            for _ in 0..30 {
                sleep(Duration::from_secs(2)).await;
                last_read.touch();
            }
        };
        assert!(!tokio::join!(leaves_within(60, &managers, &last_read), pongs).0);
        assert_eq!(*managers.query_count.lock(), 0);
    }
}
