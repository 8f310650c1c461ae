//! Orders and renews the gateway's certificates from an ACME server such as Let's Encrypt. `core/` decides
//! what to order and when to retry. `io/acme.rs` implements the protocol.
//!
//! Only the leader orders certificates. It stores its progress in secrets and configs (`core/inventory.rs`),
//! so the next leader can continue an order.
//!
//! For an order, the leader first stores a key for the certificate and places the order. It then stores the
//! challenge responses, and waits until all gateways have them, because the server may query any gateway.
//! Finally it sends the public key and stores the certificate, which all gateways then receive.
//!
//! Names in a domain with a DNS provider are validated through TXT records instead
//! (`controller/dns_solver.rs`).
//!
//! # Invariants
//!
//! - A host name is never in two orders at once.
//! - Nothing is ordered for a name that a valid certificate of the user covers.
//! - A certificate that Skep ordered is removed only if all reachable gateways have better ones for its names,
//!   or if it has expired.

use std::sync::Arc;
use std::time::Duration;

use skep_manager::{Clock, Manager, run_while_leader};
use tokio::sync::watch;
use tokio::time::sleep;

use controller::Controller;

mod controller;
pub mod core;
mod error_format;
pub mod io;

/// How long to wait after a change of the swarm's state before reconciling. Changes come in bursts, and most
/// do not concern certificates.
const DEBOUNCE_DELAY: Duration = Duration::from_millis(500);

/// Manages certificates whenever this node is the leader. Never returns.
pub async fn run(manager: watch::Receiver<Option<Arc<Manager>>>, clock: Clock) {
    run_while_leader(manager, |manager| reconcile_loop(manager, clock.clone())).await;
}

async fn reconcile_loop(manager: Arc<Manager>, clock: Clock) {
    let mut state = manager.state();
    let mut controller = Controller::new(manager, clock);
    loop {
        state.mark_unchanged();
        let delay = controller.reconcile().await;
        if delay > DEBOUNCE_DELAY {
            tokio::select! {
                changed = state.changed() => if changed.is_err() { return },
                () = sleep(delay) => {}
            }
        }
        sleep(delay.min(DEBOUNCE_DELAY)).await;
    }
}
