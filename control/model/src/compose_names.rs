//! The names of a Compose project in the swarm: the valid names that replace those which a swarm refuses, and
//! the container labels that give tasks the DNS names of Compose's containers.

use crate::{ContainerSpec, InvalidValue, ServiceMode, ServiceSpec, invalid};

/// The label with `PROJECT-SERVICE`. A task with this label resolves its service's names to itself, and other
/// containers resolve `PROJECT-SERVICE-N` to replica N.
pub const NAME_LABEL: &str = "skep.compose.name";
/// The label with a task's links, as `SERVICE:ALIAS` separated by commas. Only this task resolves the aliases.
pub const LINKS_LABEL: &str = "skep.compose.links";

/// The max length of a service's or a network's name.
const MAX_NAME_LEN: usize = 63;
const MAX_SECRET_NAME_LEN: usize = 64;

/// Returns the swarm's name for the service `key` of a stack.
pub fn service(stack: &str, key: &str) -> String {
    derive(&format!("{stack}_{key}"), "-_", MAX_NAME_LEN)
}

/// Returns the swarm's name for a network.
pub fn network(name: &str) -> String {
    derive(name, "-_", MAX_NAME_LEN)
}

/// Returns the swarm's name for a secret or a config.
pub fn secret_or_config(name: &str) -> String {
    derive(name, "-_.", MAX_SECRET_NAME_LEN)
}

/// Returns `name` if it is valid: it has at most `max_len` letters, digits and `symbols`, and no symbol at
/// either end. Otherwise returns a valid name that ends with a hash of the original.
///
/// Deployed objects are found by these names, so the result must never change. The hash is 32-bit FNV-1a.
fn derive(name: &str, symbols: &str, max_len: usize) -> String {
    let is_symbol = |c: char| !c.is_ascii_alphanumeric();
    let is_invalid = |c: char| is_symbol(c) && !symbols.contains(c);
    let replaced = name.replace(is_invalid, "-");
    let trimmed = replaced.trim_matches(is_symbol);
    if trimmed == name && name.len() <= max_len {
        return name.to_string();
    }
    let step = |hash: u32, byte: u8| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
    let suffix = format!("-{:08x}", name.bytes().fold(0x811c_9dc5, step));
    let prefix: String = trimmed.chars().take(max_len - suffix.len()).collect();
    format!("{prefix}{suffix}").trim_start_matches('-').to_string()
}

/// Whether the container has the names of a Compose container.
pub fn is_enabled(container: &ContainerSpec) -> bool {
    container.labels.contains_key(NAME_LABEL)
}

/// Returns `PROJECT-SERVICE-1` if the service has no numbered replicas beyond the first. The name is then an
/// alias of the service, so that it keeps its address in an update.
pub fn service_alias(spec: &ServiceSpec) -> Option<String> {
    numbered(spec, 1).filter(|_| !has_several_replicas(spec))
}

/// Returns `PROJECT-SERVICE-N` for the task in slot N of a service with several replicas.
pub fn replica_name(spec: &ServiceSpec, slot: u64) -> Option<String> {
    numbered(spec, slot).filter(|_| has_several_replicas(spec))
}

fn numbered(spec: &ServiceSpec, number: u64) -> Option<String> {
    let name = spec.task.container.labels.get(NAME_LABEL)?;
    Some(format!("{name}-{number}"))
}

fn has_several_replicas(spec: &ServiceSpec) -> bool {
    matches!(&spec.mode, Some(ServiceMode::Replicated(mode)) if mode.replicas.is_some_and(|count| count > 1))
}

/// Parses the value of [`LINKS_LABEL`] into pairs of a service's name and its alias.
///
/// # Errors
/// An entry is invalid. The message names it.
pub fn parse_links(text: &str) -> Result<Vec<(&str, &str)>, InvalidValue> {
    let links = text.split(',').map(str::trim).map(|entry| {
        let link = entry.split_once(':');
        link.filter(|(name, alias)| !name.is_empty() && !alias.is_empty())
            .ok_or_else(|| invalid!("'{entry}' is not a link: expected SERVICE:ALIAS"))
    });
    links.collect()
}

/// Returns the container's links. Managers refuse an invalid label, so such a label counts as absent.
pub fn links(container: &ContainerSpec) -> Vec<(&str, &str)> {
    let text = container.labels.get(LINKS_LABEL);
    text.and_then(|text| parse_links(text).ok()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_names_are_kept() {
        assert_eq!(service("shop", "Web_1"), "shop_Web_1");
        assert_eq!(network(&"n".repeat(63)), "n".repeat(63));
        assert_eq!(secret_or_config("shop_tls.key"), "shop_tls.key");
    }

    #[test]
    fn derived_names_never_change() {
        assert_eq!(service("shop", "laravel.test"), "shop_laravel-test-9ea4b513");
        assert_eq!(secret_or_config(".env"), "env-65512ae0");
        assert_eq!(network("."), "2b0c98f1");
    }

    #[test]
    fn names_that_differ_after_the_limit_stay_distinct() {
        let [first, second] = ["a", "b"].map(|end| service("shop", &format!("{}{end}", "x".repeat(70))));
        assert_ne!(first, second);
        assert_eq!((first.len(), second.len()), (63, 63));
    }
}
