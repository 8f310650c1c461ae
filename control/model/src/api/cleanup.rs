//! Types for `skep swarm image-cleanup` and `skep swarm log-rotation`.

use serde::{Deserialize, Serialize};

/// The response of `/skep/swarm/cleanup/NAME`, and the body of its `POST`.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Switch {
    pub on: bool,
}
