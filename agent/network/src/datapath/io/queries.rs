//! Lets other tasks read from the data plane, which the network reconciler owns.

use std::collections::BTreeMap;

use skep_ebpf_loader::{DatapathError, DropReason, ViolationKey, Watch};
use tokio::sync::{mpsc, oneshot};

use crate::NetworkError;

type Reply<T> = oneshot::Sender<Result<T, DatapathError>>;

#[derive(Debug)]
pub enum Query {
    Drops(Reply<Vec<(DropReason, u64)>>),
    Violations(Reply<BTreeMap<ViolationKey, u64>>),
    /// Makes the eBPF programs report packets for `skep flows`.
    Watch(Reply<Watch>),
}

#[derive(Debug, Clone)]
pub struct Queries(pub mpsc::Sender<Query>);

impl Queries {
    /// Sends a query, such as `Query::Drops`, and waits for the response.
    ///
    /// # Errors
    /// When the network has stopped, or the kernel refuses.
    pub async fn send<T>(&self, query: impl FnOnce(Reply<T>) -> Query) -> Result<T, NetworkError> {
        let (reply, response) = oneshot::channel();
        self.0
            .send(query(reply))
            .await
            .map_err(|_| NetworkError::Stopped)?;
        Ok(response.await.map_err(|_| NetworkError::Stopped)??)
    }
}
