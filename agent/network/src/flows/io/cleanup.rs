//! Removes finished and idle connections from the flow tables, evicts entries from a full table, and reads
//! the statistics for `skep net capacity`. The idle timeouts are in `ebpf/common/src/flow_state.rs`, and the
//! table sizes are in `ebpf/loader/src/core/table_sizes.rs`.
//!
//! Reading a full table takes tens of milliseconds. The work therefore runs on blocking threads, not in the
//! busy network reconciler.

use std::sync::Arc;
use std::time::Duration;

use skep_common::timer_grid;
use skep_ebpf_loader::{Datapath, FlowTables, FlowUsage};
use skep_host::error_format::chain;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, Interval};

use crate::NetworkError;
use crate::core::problems::Problem;
use crate::flows::core::table_warning::FlowPressure;

/// How often finished flows are removed from the table.
const GC_INTERVAL: Duration = Duration::from_secs(10);
/// How often the collector checks whether the table is full.
const PRESSURE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Runs forever, removing finished and idle flows and evicting entries from a full table. Sets `warning`
/// while the table is nearly full.
pub async fn collect(tables: Arc<FlowTables>, warning: watch::Sender<Option<Problem>>) {
    let mut pressure = FlowPressure::default();
    let is_under_pressure = || {
        let result = Datapath::now().and_then(|now| tables.is_under_pressure(now));
        result
            .inspect_err(|error| tracing::warn!(error = %chain(error), "pressure on the flow table not read"))
            .unwrap_or(false)
    };
    let mut timer = GcTimer::new();
    loop {
        timer.wait(is_under_pressure).await;
        let collected = run_blocking(&tables, |tables| {
            let now = Datapath::now()?;
            Ok((tables.collect(now)?, now))
        });
        match collected.await {
            Ok((report, now)) => {
                tracing::trace!(?report, "flows collected");
                warning.send_replace(pressure.update(&report, now));
            }
            Err(error) => tracing::warn!(error = %chain(&error), "flows not collected"),
        }
    }
}

/// Decides when flows are collected.
struct GcTimer {
    tick: Interval,
    due: Instant,
}

impl GcTimer {
    fn new() -> GcTimer {
        let tick = timer_grid::interval(PRESSURE_CHECK_INTERVAL);
        let due = Instant::now();
        GcTimer { tick, due }
    }

    /// Waits for [`GC_INTERVAL`], but returns earlier if `is_under_pressure` reports that the table is full.
    async fn wait(&mut self, is_under_pressure: impl Fn() -> bool) {
        loop {
            let now = self.tick.tick().await;
            if now + PRESSURE_CHECK_INTERVAL / 2 >= self.due || is_under_pressure() {
                self.due = now + GC_INTERVAL;
                return;
            }
        }
    }
}

pub async fn usage(tables: &Arc<FlowTables>) -> Result<FlowUsage, NetworkError> {
    run_blocking(tables, |tables| Ok(tables.usage()?)).await
}

async fn run_blocking<T: Send + 'static>(
    tables: &Arc<FlowTables>,
    operation: impl FnOnce(&FlowTables) -> Result<T, NetworkError> + Send + 'static,
) -> Result<T, NetworkError> {
    let tables = tables.clone();
    let result = spawn_blocking(move || operation(&tables)).await;
    // Joining the blocking thread fails only if the runtime is shutting down.
    result.map_err(|_| NetworkError::Stopped)?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_full_table_does_not_wait_for_the_next_period() {
        let mut timer = GcTimer::new();
        let start = Instant::now();
        for (is_under_pressure, second) in [(false, 0), (false, 10), (true, 11), (true, 12), (false, 22)] {
            timer.wait(|| is_under_pressure).await;
            assert_eq!(start.elapsed().as_secs(), second);
        }
    }
}
