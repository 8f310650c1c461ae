//! Gives this node one more address to try for its managers: its session and its own manager both use the address at once.
//! Addresses come from `skep swarm reconnect`, and from the node's own search (`member/search.rs`).

use std::sync::Arc;

use skep_control::manager::Manager;
use skep_control::rpc::channel::Credentials;
use skep_control::rpc::client::greet::{GreetError, greet};
use skep_swarm::model::Managers;
use tokio::sync::watch;

/// All addresses are `host:port`.
#[derive(Clone)]
pub struct Finder {
    pub credentials: Credentials,
    pub managers: watch::Sender<Managers>,
    pub manager: watch::Receiver<Option<Arc<Manager>>>,
}

impl Finder {
    /// # Errors
    /// No manager of this swarm answers at the address, or the manager refuses this node.
    pub async fn greet(&self, address: &str) -> Result<(), GreetError> {
        greet(&self.credentials, address).await
    }

    /// The address stays until the managers send their own list.
    pub fn add(&self, address: &str) {
        if let Some(manager) = &*self.manager.borrow() {
            manager.look_at(address);
        }
        self.managers.send_if_modified(|managers| {
            let is_new = !managers.addresses.iter().any(|known| known == address);
            if is_new {
                managers.addresses.push(address.to_string());
            }
            is_new
        });
    }
}
