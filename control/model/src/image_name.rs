//! Splits an image's name, `[registry/]path[:tag][@digest]`, as the Docker Engine does.

/// Returns the host name of the image's registry, or `None` for a short name on Docker Hub.
pub fn registry(image: &str) -> Option<&str> {
    let (host, _) = image.split_once('/')?;
    (host.contains(['.', ':']) || host == "localhost").then_some(host)
}

/// Removes the tag, the digest, and the prefixes that Docker Hub implies.
pub fn repository(image: &str) -> &str {
    let name = image.split('@').next().unwrap_or(image);
    let name = match name.rsplit_once(':') {
        Some((repository, tag)) if !tag.contains('/') => repository,
        _ => name,
    };
    let prefixes = ["index.docker.io/", "docker.io/", "library/"].into_iter();
    prefixes.fold(name, |name, prefix| name.strip_prefix(prefix).unwrap_or(name))
}
