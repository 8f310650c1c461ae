//! Finds the services that a name on the command line selects, and suggests a name for an unknown one.

use std::collections::BTreeSet;

use anyhow::{anyhow, bail};
use serde_json::Value;
use skep_client::json_accessors::text;
use skep_model::STACK_LABEL;
use skep_model::api::containers::ContainerInfo;

use super::suggestions::{did_you_mean, is_similar};

struct Service {
    id: String,
    name: String,
    stack: Option<String>,
}

/// The ids, names and stacks of the swarm's services.
pub struct Services(Vec<Service>);

impl Services {
    /// # Errors
    /// Fails if the agent is unreachable, or if this node is not a manager.
    pub async fn fetch() -> anyhow::Result<Self> {
        let services: Vec<Value> = skep_client::get("/services").await?;
        Ok(Self::new(&services))
    }

    fn new(services: &[Value]) -> Self {
        let services = services.iter().map(|service| Service {
            id: text(&service["ID"]),
            name: text(&service["Spec"]["Name"]),
            stack: service["Spec"]["Labels"][STACK_LABEL].as_str().map(String::from),
        });
        Self(services.collect())
    }

    fn names(&self, predicate: impl Fn(&Service) -> bool) -> BTreeSet<String> {
        let services = self.0.iter().filter(|service| predicate(service));
        services.map(|service| service.name.clone()).collect()
    }

    /// Returns the names of the services in this stack. Returns none if a service has the stack's name.
    pub fn in_stack(&self, stack: &str) -> BTreeSet<String> {
        match self.0.iter().any(|service| service.name == stack) {
            true => BTreeSet::new(),
            false => self.names(|service| service.stack.as_deref() == Some(stack)),
        }
    }

    /// Returns the names of the services that `reference` selects. Tries a service's name, a stack's name,
    /// and the start of a service's id, in that order.
    ///
    /// # Errors
    /// Fails if nothing matches, or if several ids do.
    pub fn select(&self, reference: &str) -> anyhow::Result<BTreeSet<String>> {
        let mut names = self.names(|service| service.name == reference);
        names.extend(self.in_stack(reference));
        if !names.is_empty() {
            return Ok(names);
        }
        let names = self.names(|service| service.id.starts_with(reference));
        match names.len() {
            0 => Err(self.suggest(reference, anyhow!("no service or stack is called {reference}"))),
            1 => Ok(names),
            _ => bail!("the ids of several services begin with {reference:?}"),
        }
    }

    /// Adds similar names to `error` if `reference` is unknown. A task's name such as `web.3` keeps its slot.
    pub fn suggest(&self, reference: &str, error: anyhow::Error) -> anyhow::Error {
        let (name, slot) = reference.split_at(reference.find('.').unwrap_or(reference.len()));
        if self.0.iter().any(|service| service.name == name) {
            return error;
        }
        let mut similar = self.names(|service| {
            let stack = service.stack.as_deref().unwrap_or_default();
            let short_name = service.name.strip_prefix(&format!("{stack}_"));
            is_similar(name, &service.name) || short_name.is_some_and(|short| is_similar(name, short))
        });
        let stacks = self.0.iter().filter_map(|service| service.stack.clone());
        similar.extend(stacks.filter(|stack| stack != name && slot.is_empty() && is_similar(name, stack)));
        did_you_mean(error, similar.iter().map(|name| format!("{name}{slot}")))
    }
}

/// Adds similar names to the error of a request for an unknown service or task.
///
/// # Errors
/// Fails if `result` is an error.
pub async fn with_suggestion<T>(reference: &str, result: anyhow::Result<T>) -> anyhow::Result<T> {
    let Err(error) = result else { return result };
    Err(match Services::fetch().await {
        Ok(services) => services.suggest(reference, error),
        // The first error says more than the failed search for a suggestion.
        Err(_) => error,
    })
}

/// Fetches the containers of the services that `references` select, or all containers if it is empty.
///
/// # Errors
/// Fails if the agent is unreachable, if this node is not a manager, or if a reference is unknown.
pub async fn fetch_containers(endpoint: &str, references: &[String]) -> anyhow::Result<Vec<ContainerInfo>> {
    let mut containers: Vec<ContainerInfo> = skep_client::get(endpoint).await?;
    if references.is_empty() {
        return Ok(containers);
    }
    let services = Services::fetch().await?;
    let mut names = BTreeSet::new();
    for reference in references {
        names.extend(services.select(reference)?);
    }
    containers.retain(|container| {
        container
            .name
            .rsplitn(3, '.')
            .last()
            .is_some_and(|name| names.contains(name))
    });
    Ok(containers)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn services() -> Services {
        let rows = [
            ("a1", "shop_web", Some("shop")),
            ("a2", "shop_db", Some("shop")),
            ("b1", "blog_db", Some("blog")),
            ("shop9", "blog", None),
        ];
        Services::new(&rows.map(
            |(id, name, stack)| json!({"ID": id, "Spec": {"Name": name, "Labels": {STACK_LABEL: stack}}}),
        ))
    }

    #[test]
    fn selects_a_service_then_a_stack_then_an_id() {
        let select = |reference| Vec::from_iter(services().select(reference).unwrap());
        assert_eq!(select("shop_db"), ["shop_db"]);
        assert_eq!(select("shop"), ["shop_db", "shop_web"]);
        assert_eq!(select("blog"), ["blog"]);
        assert_eq!(select("b"), ["blog_db"]);
        assert!(services().select("a").is_err());
    }

    #[test]
    fn suggests_only_for_unknown_names() {
        for (reference, expected) in [
            ("web", "failed (did you mean shop_web?)"),
            ("wbe.3", "failed (did you mean shop_web.3?)"),
            ("shop-web", "failed (did you mean shop_web?)"),
            ("db", "failed (did you mean blog_db or shop_db?)"),
            ("shpo", "failed (did you mean shop?)"),
            ("shop_web.9", "failed"),
            ("cache", "failed"),
        ] {
            assert_eq!(
                services().suggest(reference, anyhow!("failed")).to_string(),
                expected
            );
        }
    }
}
