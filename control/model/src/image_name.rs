//! Splits an image's name, `[registry/]path[:tag][@digest]`, as the Docker Engine does (distribution/reference,
//! normalize.go).
//!
//! `apply` calls [`without_version`] and [`base_name`], so their results must not change.

pub fn without_digest(image: &str) -> &str {
    image.split_once('@').map_or(image, |(name, _)| name)
}

/// Removes the tag and the digest.
pub fn without_version(image: &str) -> &str {
    let name = without_digest(image);
    let tagged = name.rsplit_once(':').filter(|(_, tag)| !tag.contains('/'));
    tagged.map_or(name, |(name, _)| name)
}

/// The last part of the path, such as `traefik`.
pub fn base_name(image: &str) -> &str {
    let last = without_digest(image).rsplit('/').next().unwrap_or_default();
    last.split(':').next().unwrap_or_default()
}

/// Returns the host name of the image's registry, or `None` for a short name on Docker Hub.
pub fn registry(image: &str) -> Option<&str> {
    let (host, _) = image.split_once('/')?;
    (host.contains(['.', ':']) || host == "localhost" || host.contains(char::is_uppercase)).then_some(host)
}

/// Removes the prefixes that Docker Hub implies. `docker.io/example.com/x` keeps its prefix, because the rest
/// names another registry.
pub fn short(image: &str) -> &str {
    let on_hub = image
        .strip_prefix("docker.io/")
        .or(image.strip_prefix("index.docker.io/"));
    let image = on_hub.filter(|rest| registry(rest).is_none()).unwrap_or(image);
    let official = image.strip_prefix("library/").filter(|rest| !rest.contains('/'));
    official.unwrap_or(image)
}

/// The short name without its tag and digest.
pub fn repository(image: &str) -> &str {
    without_version(short(image))
}

/// Whether the name identifies the image's content, by digest or image id.
pub fn is_pinned(image: &str) -> bool {
    image.contains('@') || image.starts_with("sha256:")
}

/// Appends `:latest` to a name without a tag or digest. The Engine would otherwise pull every tag.
pub fn with_tag(image: &str) -> String {
    match without_version(image) == image {
        true => format!("{image}:latest"),
        false => image.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_split_as_in_docker() {
        for (image, host, expected, base, tagged) in [
            ("web", None, "web", "web", "web:latest"),
            ("shop/web:1", None, "shop/web", "web", "shop/web:1"),
            ("web@sha256:00", None, "web", "web", "web@sha256:00"),
            (
                "docker.io/library/web",
                Some("docker.io"),
                "web",
                "web",
                "web:latest",
            ),
            (
                "index.docker.io/a/b:1@sha256:00",
                Some("index.docker.io"),
                "a/b",
                "b",
                "a/b:1@sha256:00",
            ),
            ("library/a/b", None, "library/a/b", "b", "library/a/b:latest"),
            (
                "docker.io/a.org/x:1",
                Some("docker.io"),
                "docker.io/a.org/x",
                "x",
                "docker.io/a.org/x:1",
            ),
            (
                "reg:5000/web",
                Some("reg:5000"),
                "reg:5000/web",
                "web",
                "reg:5000/web:latest",
            ),
            (
                "localhost/web:2",
                Some("localhost"),
                "localhost/web",
                "web",
                "localhost/web:2",
            ),
            ("Reg/web", Some("Reg"), "Reg/web", "web", "Reg/web:latest"),
        ] {
            let found = (registry(image), repository(image), base_name(image));
            assert_eq!(found, (host, expected, base), "{image}");
            assert_eq!(with_tag(short(image)), tagged);
        }
    }

    #[test]
    fn only_a_digest_or_an_id_pins_an_image() {
        assert!(is_pinned("sha256:00") && is_pinned("web:1@sha256:00"));
        assert!(!is_pinned("web") && !is_pinned("reg:5000/web:1"));
    }
}
