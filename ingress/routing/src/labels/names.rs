//! Normalizes the names of services, routers and middlewares for comparison.

/// Returns a service's name as used in routes. As in Traefik's `provider.Normalize`, each run of
/// non-alphanumeric characters becomes `-`, so `shop_web` becomes `shop-web`.
pub fn normalize(service: &str) -> String {
    let words = service
        .split(|character: char| !character.is_alphanumeric())
        .filter(|word| !word.is_empty());
    words.collect::<Vec<_>>().join("-")
}

/// Returns the lookup key of a router, service or middleware: its name in lower case, without Traefik's
/// `@provider` (`auth@file`).
pub fn lookup_key(reference: &str) -> String {
    let name = reference.split('@').next().unwrap_or_default();
    name.trim().to_lowercase()
}
