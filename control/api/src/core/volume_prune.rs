//! Decides which volumes `docker volume prune` selects, as the Engine does (moby volume/service/service.go
//! `Prune`).

use serde::Deserialize;

use skep_model::volume_inventory::is_anonymous;

use super::dto::Labels;
use super::engine_compat::PRUNE_KEEPS_NAMED_VOLUMES;
use super::filter::Filters;
use super::version::ApiVersion;

/// Engines that keep named volumes give this label to the others.
const ANONYMOUS_LABEL: &str = "com.docker.volume.anonymous";

/// An element of `GET /volumes`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Volume {
    pub name: String,
    driver: String,
    labels: Option<Labels>,
    options: Option<Labels>,
}

pub struct Selection {
    /// The filters `label` and `label!`.
    pub filters: Filters,
    /// Whether named volumes are selected too.
    pub all: bool,
    /// Whether the Engine lacks the filter `all`, and always removes named volumes.
    pub is_engine_old: bool,
}

impl Selection {
    /// `request` is the API version of the request, and `engine` is the Engine's newest.
    ///
    /// # Errors
    /// The filter `all` is invalid. The message is meant for users.
    pub fn new(mut filters: Filters, request: ApiVersion, engine: ApiVersion) -> Result<Selection, String> {
        let values = filters.take("all");
        let all = match Vec::from_iter(values.iter().map(String::as_str))[..] {
            [] => request < PRUNE_KEEPS_NAMED_VOLUMES,
            ["0" | "f" | "F" | "false" | "FALSE" | "False"] => false,
            ["1" | "t" | "T" | "true" | "TRUE" | "True"] => true,
            _ => return Err(format!("invalid filter 'all={values:?}'")),
        };
        Ok(Selection {
            filters,
            all,
            is_engine_old: engine < PRUNE_KEEPS_NAMED_VOLUMES,
        })
    }

    /// Whether the volume is removed if no container uses it.
    pub fn contains(&self, volume: &Volume) -> bool {
        let labels = volume.labels.clone().unwrap_or_default();
        let is_unnamed = match self.is_engine_old {
            true => is_anonymous(&volume.name),
            false => labels.contains_key(ANONYMOUS_LABEL),
        };
        volume.driver == "local"
            && volume.options.as_ref().is_none_or(Labels::is_empty)
            && (self.all || is_unnamed)
            && self.filters.should_prune(&labels)
    }
}
