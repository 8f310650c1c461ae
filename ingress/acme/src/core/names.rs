//! Writes the host names of a certificate as its title, and chooses the name of the secret that stores a
//! certificate.

use ring::digest::{SHA256, digest};
use skep_routing::certificate::Names;

/// The max length of the descriptive part of a secret's name, in characters. The whole name is limited to 64.
const MAX_DESCRIPTION_CHARS: usize = 36;

/// Returns the name and each of its parent domains, longest first.
pub fn suffixes(name: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(Some(name), |name| Some(name.split_once('.')?.1))
}

/// Joins the names with commas, for labels and for display.
pub fn title(names: &Names) -> String {
    names.iter().map(String::as_str).collect::<Vec<_>>().join(",")
}

pub fn from_title(title: &str) -> Names {
    let names = title.split(',').filter(|name| !name.is_empty());
    names.map(str::to_string).collect()
}

/// The name of a secret or config, such as `gateway-shop.example.com-1f0c22ab`. The suffix is a hash of
/// `content`.
pub fn object_name(kind: &str, subject: &str, content: &[u8]) -> String {
    let is_allowed = |character: &char| character.is_ascii_alphanumeric() || "-.".contains(*character);
    let hash = hex::encode(&digest(&SHA256, content).as_ref()[..4]);
    let subject: String = subject
        .chars()
        .filter(is_allowed)
        .take(MAX_DESCRIPTION_CHARS)
        .collect();
    format!("{kind}-{}-{hash}", subject.trim_matches(['.', '-']))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_title_keeps_the_names() {
        let names = from_title("example.com,*.example.com,a.b.example.com");
        assert_eq!(names.len(), 3);
        assert_eq!(from_title(&title(&names)), names);
    }

    #[test]
    fn object_names_are_valid() {
        let long = format!("*.{}.example.com,b.example.com", "a".repeat(60));
        for what in ["*.example.com", "shop", "", &long, "münchen.example"] {
            let name = object_name("gateway-challenge", what, b"x");
            assert!(name.len() <= 64, "{name}");
            assert!(
                name.bytes()
                    .all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte)),
                "{name}"
            );
        }
        assert_ne!(
            object_name("gateway", "a", b"x"),
            object_name("gateway", "a", b"y")
        );
    }
}
