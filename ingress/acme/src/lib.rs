//! Orders and renews the gateway's certificates from an ACME server such as Let's Encrypt. `certificates/core/` decides what to order
//! and when to retry. `certificates/io/acme.rs` implements the protocol.
//!
//! Only the leader orders certificates. It stores its progress in secrets and configs (`certificates/core/stock.rs`), so the next
//! leader can continue an order.
//!
//! For an order, the leader first stores a key for the certificate and places the order. It then stores the challenge responses, and waits until all gateways have them, because the server may query any gateway. Finally it sends the public key and stores the certificate, which all gateways then receive.

use std::sync::Arc;
use std::time::Duration;

use skep_manager::leading::leading;
use skep_manager::{Clock, Manager};
use tokio::sync::watch;
use tokio::time::sleep;

use work::Work;

pub mod core;
pub mod io;
mod work;

/// How long state changes are collected before a pass. They come in bursts, and most do not concern certificates.
const GATHER: Duration = Duration::from_millis(500);

/// Manages certificates whenever this node is the leader. Never returns.
pub async fn run(node_id: String, manager: watch::Receiver<Option<Arc<Manager>>>, clock: Clock) {
    leading(&node_id, manager, |manager| {
        work(Work::new(manager, clock.clone()))
    })
    .await;
}

async fn work(mut work: Work) {
    let mut state = work.state();
    loop {
        state.mark_unchanged();
        let pause = work.pass().await;
        if pause > GATHER {
            tokio::select! {
                changed = state.changed() => if changed.is_err() { return },
                () = sleep(pause) => {}
            }
        }
        sleep(pause.min(GATHER)).await;
    }
}
