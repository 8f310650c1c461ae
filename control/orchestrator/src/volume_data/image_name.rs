//! Tells whether two services run the same image, whatever its version.

/// The image's name without its tag, its digest and Docker Hub's default prefixes.
pub fn repository(image: &str) -> &str {
    let name = image.split('@').next().unwrap_or(image);
    let untagged = name.rsplit_once(':').filter(|(_, tag)| !tag.contains('/'));
    let name = untagged.map_or(name, |(name, _)| name);
    name.trim_start_matches("docker.io/")
        .trim_start_matches("library/")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repository_has_no_tag_and_no_digest() {
        for image in [
            "postgres",
            "postgres:17@sha256:ab",
            "docker.io/library/postgres:16",
        ] {
            assert_eq!(repository(image), "postgres");
        }
        for image in ["host:5000/db", "host:5000/db:1"] {
            assert_eq!(repository(image), "host:5000/db");
        }
    }
}
