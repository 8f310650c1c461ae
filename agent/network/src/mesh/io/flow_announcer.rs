//! Announces this node's *displaced* flows to other nodes, and removes expired flow routes. A flow is
//! displaced if the load balancer would no longer choose its task, usually after scaling. Nodes that receive
//! an announcement store a route to the flow. See `ebpf/programs/src/mesh.rs` for how packets use the routes.

use std::sync::Arc;
use std::time::Duration;

use skep_ebpf_loader::{Datapath, DatapathError, FlowRoutes};
use skep_host::error_format::chain;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use crate::core::problems::Problem;

/// The minimum pause between two rounds of announcements, because the tasks of services change in bursts.
const MIN_PAUSE: Duration = Duration::from_millis(100);
/// The minimum pause after a round of announcements is the round's duration times this factor, up to
/// `FlowRoutes::INTERVAL`. A round reads all flows, so it can take long.
const PAUSE_FACTOR: u32 = 4;
/// A change of the load balancer's tables triggers two rounds of announcements, separated by this delay. The
/// second round is for nodes that apply the change later than this node.
const REPEAT_DELAY: Duration = Duration::from_secs(1);

/// Runs a round of announcements after each update of `routes`, forever. `problem` is set while rounds fail.
pub async fn maintain(routes: watch::Receiver<Arc<FlowRoutes>>, problem: watch::Sender<Option<Problem>>) {
    let problem = &problem;
    run(routes, |routes| async move {
        // Joining the blocking thread fails only if the runtime is shutting down.
        let Ok(result) = spawn_blocking(move || round(&routes)).await else {
            return;
        };
        problem.send_replace(result.err().map(|error| {
            tracing::warn!(error = %chain(&error), "flow routes not updated");
            format!("open connections may end when a service is scaled: {error}").into()
        }));
    })
    .await;
}

fn round(routes: &FlowRoutes) -> Result<(), DatapathError> {
    routes.recount()?;
    let announced = routes.announce()?;
    let expired = routes.expire(Datapath::now()?)?;
    tracing::trace!(announced, expired, "flow routes updated");
    Ok(())
}

async fn run<T: Clone, F: Future<Output = ()>>(
    mut input: watch::Receiver<T>,
    mut round: impl FnMut(T) -> F,
) -> ! {
    let mut delay = FlowRoutes::INTERVAL;
    loop {
        let started = Instant::now();
        let value = input.borrow_and_update().clone();
        round(value).await;
        let due = sleep(delay);
        sleep((started.elapsed() * PAUSE_FACTOR).clamp(MIN_PAUSE, FlowRoutes::INTERVAL)).await;
        delay = tokio::select! {
            biased;
            Ok(()) = input.changed() => REPEAT_DELAY,
            () = due => FlowRoutes::INTERVAL,
        };
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep_until;

    use super::*;

    /// The start times of the rounds in the first 20 s, in ms.
    async fn rounds(duration_ms: u64, changes_ms: &[u64]) -> Vec<u128> {
        let (sender, receiver) = watch::channel(());
        let start = Instant::now();
        let mut starts = Vec::new();
        let script = async {
            for ms in changes_ms {
                sleep_until(start + Duration::from_millis(*ms)).await;
                sender.send_replace(());
            }
            sleep_until(start + Duration::from_secs(20)).await;
        };
        let round = |()| {
            starts.push(start.elapsed().as_millis());
            sleep(Duration::from_millis(duration_ms))
        };
        tokio::select! {
            never = run(receiver, round) => never,
            () = script => {}
        }
        starts
    }

    #[tokio::test(start_paused = true)]
    async fn a_burst_of_changes_is_announced_at_once_and_repeated() {
        assert_eq!(
            rounds(0, &[3000, 3010, 3020]).await,
            [0, 3000, 3100, 4100, 14_100]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_change_during_a_slow_round_is_announced_after_a_pause() {
        assert_eq!(rounds(1000, &[500]).await, [0, 5000, 10_000]);
    }
}
