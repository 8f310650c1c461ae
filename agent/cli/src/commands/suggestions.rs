//! Suggests names for an unknown secret, config, network, stack or volume. The usual mistake is to omit the
//! stack's prefix. `service_lookup.rs` suggests services and tasks.

use std::collections::BTreeSet;

use anyhow::anyhow;
use serde_json::Value;
use skep_client::escape;
use skep_model::STACK_LABEL;
use strsim::osa_distance;

const MAX_SUGGESTIONS: usize = 3;

#[derive(Clone, Copy)]
pub enum Kind {
    Secret,
    Config,
    Network,
    Stack,
    Volume,
}

impl Kind {
    /// The list that has the names. The services name the volumes, so no node is queried.
    fn endpoint(self) -> &'static str {
        match self {
            Self::Secret => "/secrets",
            Self::Config => "/configs",
            Self::Network => "/networks",
            Self::Stack | Self::Volume => "/services",
        }
    }

    /// Returns the names in one entry of that list.
    fn names(self, object: &Value) -> Vec<&str> {
        let spec = &object["Spec"];
        match self {
            Self::Secret | Self::Config => Vec::from_iter(spec["Name"].as_str()),
            Self::Network => Vec::from_iter(object["Name"].as_str()),
            Self::Stack => Vec::from_iter(spec["Labels"][STACK_LABEL].as_str()),
            Self::Volume => {
                let mounts = spec["TaskTemplate"]["ContainerSpec"]["Mounts"].as_array();
                mounts
                    .into_iter()
                    .flatten()
                    .filter_map(|mount| mount["Source"].as_str())
                    .collect()
            }
        }
    }

    /// Returns the names that resemble `typed`, or none if an object has that name.
    fn similar_names(self, typed: &str, objects: &[Value]) -> Vec<String> {
        let names = BTreeSet::from_iter(objects.iter().flat_map(|object| self.names(object)));
        if names.contains(typed) {
            return Vec::new();
        }
        let suffix = format!("_{typed}");
        let similar = names
            .into_iter()
            .filter(|name| name.ends_with(&suffix) || is_similar(typed, name));
        similar.map(String::from).collect()
    }

    /// Adds similar names to the error of a command, if `name` is unknown.
    ///
    /// # Errors
    /// Fails if `result` is an error.
    pub async fn suggest<T>(self, name: &str, result: anyhow::Result<T>) -> anyhow::Result<T> {
        let Err(error) = result else { return result };
        // The first error says more than the failed search for a suggestion.
        let objects: Vec<Value> = skep_client::get(self.endpoint()).await.unwrap_or_default();
        let similar = self.similar_names(name, &objects);
        // A volume may exist although no service mounts it.
        if similar.is_empty() || (matches!(self, Self::Volume) && volume_exists(name).await) {
            return Err(error);
        }
        Err(did_you_mean(error, similar.into_iter()))
    }
}

async fn volume_exists(name: &str) -> bool {
    let path = format!("/skep/volumes/{}", escape(name));
    skep_client::get_from_nodes::<Value>(&path).await.is_ok()
}

/// Allows one typing error, and a second one in a long name.
pub fn is_similar(typed: &str, name: &str) -> bool {
    osa_distance(typed, name) <= if typed.len() < 10 { 1 } else { 2 }
}

/// Appends the first of `names` to the error.
pub fn did_you_mean(error: anyhow::Error, names: impl Iterator<Item = String>) -> anyhow::Error {
    let names = Vec::from_iter(names.take(MAX_SUGGESTIONS));
    match names.is_empty() {
        true => error,
        false => anyhow!("{error:#} (did you mean {}?)", names.join(" or ")),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn suggests_prefixed_and_similar_names_for_an_unknown_one() {
        let mounts = json!([{"Source": "shop_data"}, {"Source": "my_blog_data"}, {"Type": "tmpfs"}]);
        let objects = [
            json!({"Name": "shop_default", "Spec": {"Name": "shop_token", "Labels": {STACK_LABEL: "shop"}}}),
            json!({"Spec": {"Name": "blog_key", "TaskTemplate": {"ContainerSpec": {"Mounts": mounts}}}}),
            json!({"Spec": {"Name": "key"}}),
        ];
        for (kind, typed, expected) in [
            (Kind::Secret, "token", "shop_token"),
            (Kind::Config, "shop-token", "shop_token"),
            (Kind::Secret, "key", ""),
            (Kind::Network, "default", "shop_default"),
            (Kind::Stack, "sho", "shop"),
            (Kind::Volume, "data", "my_blog_data shop_data"),
            (Kind::Volume, "ata", ""),
        ] {
            assert_eq!(kind.similar_names(typed, &objects).join(" "), expected, "{typed}");
        }
    }
}
