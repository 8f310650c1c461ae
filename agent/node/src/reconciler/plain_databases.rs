//! Keeps track of the database servers in containers that belong to no task. They are listed only while a task
//! of this node has a database.

use std::panic::resume_unwind;

use skep_docker::core::container::PlainContainer;
use skep_docker::engine::{Engine, EngineError};
use tokio::task::JoinSet;

use crate::core::plan::Observed;

/// Dropping this cancels the listing in flight.
pub struct PlainDatabases {
    engine: Engine,
    listing: JoinSet<Result<Vec<PlainContainer>, EngineError>>,
    /// Whether a plain container has changed since the last listing began.
    pub is_outdated: bool,
}

impl PlainDatabases {
    pub fn new(engine: Engine) -> PlainDatabases {
        PlainDatabases {
            engine,
            listing: JoinSet::new(),
            is_outdated: false,
        }
    }

    /// Starts a listing if one is needed.
    pub fn sync(&mut self, observed: &mut Observed) {
        if !self.listing.is_empty() {
            return;
        }
        if observed.containers.values().all(|one| one.databases.is_empty()) {
            observed.plain_databases = None;
        } else if self.is_outdated || observed.plain_databases.is_none() {
            self.is_outdated = false;
            let engine = self.engine.clone();
            self.listing.spawn(async move { engine.plain_databases().await });
        }
    }

    /// Waits for the listing. Returns `None` if none is in flight. Cancel safe.
    pub async fn next(&mut self) -> Option<Result<Vec<PlainContainer>, EngineError>> {
        let ended = self.listing.join_next().await?;
        Some(ended.unwrap_or_else(|panic| resume_unwind(panic.into_panic())))
    }
}
