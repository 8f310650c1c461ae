//! Handles `/skep/swarm/cleanup/images` and `/skep/swarm/cleanup/logs`: the switches for what keeps disks from
//! filling.

use hyper::body::Incoming;
use skep_model::api::cleanup::Switch;
use skep_orchestrator::cleanup::{IMAGES_LABEL, LOGS_LABEL, cleans_images, rotates_logs};

use crate::response::{ApiResult, ok, read_skep_json};
use crate::{Api, swarm};

pub async fn show(api: &Api, name: &str) -> ApiResult {
    let (_, state) = api.fresh_state().await?;
    let is_on = if name == "logs" {
        rotates_logs
    } else {
        cleans_images
    };
    ok(&Switch { on: is_on(&state) })
}

pub async fn set(api: &Api, name: &str, body: Incoming) -> ApiResult {
    let switch: Switch = read_skep_json(body).await?;
    let label = if name == "logs" { LOGS_LABEL } else { IMAGES_LABEL };
    swarm::set_label(api, label, Some(switch.on.to_string())).await?;
    ok(&switch)
}
