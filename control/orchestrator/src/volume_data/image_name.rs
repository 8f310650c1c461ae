//! Tells whether two services run the same image, whatever its version.

use skep_model::image_name::without_version;

/// The image's name without its tag, its digest and Docker Hub's default prefixes. Pins store the result, so it
/// differs from [`skep_model::image_name::repository`] for rare names.
pub fn repository(image: &str) -> &str {
    without_version(image)
        .trim_start_matches("docker.io/")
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
