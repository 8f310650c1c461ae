//! Normalizes the names of services, routers and middlewares for comparison.

/// The name that a service has in routes: each run of characters other than letters and digits becomes `-`,
/// as in Traefik's `provider.Normalize`: `shop_web` is `shop-web`.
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
