//! Normalizes the path of a request, so that no client can bypass a rule with `/%61dmin`, `//admin`,
//! `/x/../admin`, `/x/..%2fadmin` or `/ADMIN`.
//!
//! Traefik decodes needlessly encoded characters, then resolves `..`, `.` and `//`
//! (`pkg/server/server_entrypoint_tcp.go`: `normalizePath`, `sanitizePath`). [`clean`] does the same, and
//! both rules and tasks see the result. In Traefik, a path with an encoded slash or in upper case still
//! bypasses the router for `/admin`. A server that reads this path as `/admin` then serves it without a
//! password. To prevent that, [`clean`] refuses `..` after an encoded slash. In addition, a router with
//! access control matches a path if some server might read it as the protected path ([`RequestPath::loose`]).

use std::borrow::Cow;
use std::cell::OnceCell;

use http::uri::PathAndQuery;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

/// The path of one request, as rules see it.
#[derive(Debug)]
pub struct RequestPath<'a> {
    /// The path, decoded except for reserved characters, as in Traefik. For example, ``PathPrefix(`/a b`)``
    /// matches `/a%20b`.
    pub exact: Cow<'a, str>,
    loose: OnceCell<Option<String>>,
}

impl<'a> RequestPath<'a> {
    /// Normalizes a request's path. Returns `None` for a path that [`clean`] refuses.
    pub fn new(path: &'a str) -> Option<RequestPath<'a>> {
        let exact = match clean(path)? {
            Cow::Borrowed(path) => decode(path, is_reserved),
            Cow::Owned(path) => Cow::Owned(decode(&path, is_reserved).into_owned()),
        };
        Some(RequestPath {
            exact,
            loose: OnceCell::new(),
        })
    }

    /// Returns the path as the most lenient server would interpret it. See [`loosen`].
    pub fn loose(&self) -> &str {
        let loose = self.loose.get_or_init(|| match loosen(&self.exact) {
            Cow::Borrowed(_) => None,
            Cow::Owned(path) => Some(path),
        });
        loose.as_deref().unwrap_or(&self.exact)
    }
}

/// Decodes letters, digits and `-._~`, writes other percent escapes in upper case, and resolves `.`, `..` and
/// `//` (RFC 3986, 6.2.2).
///
/// Returns `None` if the path has a disguised `..`, as in `/a/..%2fb`, `/a/..\b` or `/a/..;/b`, because some
/// servers resolve it and others do not. Also returns `None` for an invalid escape such as `/%zz`, which
/// Traefik rejects with 400.
pub fn clean(path: &str) -> Option<Cow<'_, str>> {
    let bytes = path.as_bytes();
    let is_suspect = |at: usize| match bytes[at] {
        b'%' | b'\\' => true,
        b'/' => matches!(bytes.get(at + 1), Some(b'/' | b'.')),
        _ => false,
    };
    if !path.starts_with('/') || !(0..bytes.len()).any(is_suspect) {
        return Some(Cow::Borrowed(path));
    }
    if has_invalid_escape(bytes) {
        return None;
    }
    let resolved = resolve(&decode(path, |byte| !is_unreserved(byte)));
    let is_hidden = |segment: &str| segment.split(';').next() == Some("..");
    let unhidden = resolved
        .replace("%2F", "/")
        .replace("%5C", "/")
        .replace("%3B", ";");
    if unhidden.split(['/', '\\']).any(is_hidden) {
        return None;
    }
    Some(if resolved == path {
        Cow::Borrowed(path)
    } else {
        Cow::Owned(resolved)
    })
}

/// Returns the path as seen by a server that decodes everything, treats `\` as `/`, drops what follows a `;`,
/// and ignores case.
pub fn loosen(path: &str) -> Cow<'_, str> {
    let is_plain = |byte: u8| !byte.is_ascii_uppercase() && !matches!(byte, b'%' | b'\\' | b';');
    if path.bytes().all(is_plain) {
        return Cow::Borrowed(path);
    }
    let decoded = decode(path, |_| false).replace('\\', "/");
    let segments: Vec<&str> = decoded
        .split('/')
        .map(|part| part.split(';').next().unwrap_or_default())
        .collect();
    Cow::Owned(resolve(&segments.join("/")).to_lowercase())
}

/// Returns the rest of the percent-encoded `path` after `prefix`. `prefix` is not encoded.
pub fn strip_prefix<'a>(path: &'a str, prefix: &str) -> Option<&'a str> {
    let mut rest = path.as_bytes();
    for expected in prefix.bytes() {
        let (byte, length) = first_byte(rest)?;
        if byte != expected {
            return None;
        }
        rest = &rest[length..];
    }
    path.get(path.len() - rest.len()..)
}

/// Percent-encodes `path`, which may hold any characters, and appends `query`.
pub fn with_query(path: &str, query: Option<&str>) -> Option<PathAndQuery> {
    // `%` is not in this set, because parts of the path may be encoded already.
    const ESCAPED: &AsciiSet = &CONTROLS
        .add(b' ')
        .add(b'"')
        .add(b'#')
        .add(b'<')
        .add(b'>')
        .add(b'?')
        .add(b'`');
    let mut text = String::with_capacity(path.len() + 1 + query.map_or(0, |query| query.len() + 1));
    if !path.starts_with('/') {
        text.push('/');
    }
    text.extend(utf8_percent_encode(path, ESCAPED));
    if let Some(query) = query {
        text.push('?');
        text.push_str(query);
    }
    PathAndQuery::try_from(text).ok()
}

/// Decodes all percent escapes, except those of bytes for which `is_kept` is true. Kept escapes are written
/// in upper case.
pub fn decode(text: &str, is_kept: impl Fn(u8) -> bool) -> Cow<'_, str> {
    if !text.contains('%') {
        return Cow::Borrowed(text);
    }
    let mut rest = text.as_bytes();
    let mut decoded = Vec::with_capacity(rest.len());
    while let Some((byte, length)) = first_byte(rest) {
        if length == 3 && is_kept(byte) {
            decoded.extend(rest[..3].to_ascii_uppercase());
        } else {
            decoded.push(byte);
        }
        rest = &rest[length..];
    }
    Cow::Owned(String::from_utf8_lossy(&decoded).into_owned())
}

/// Returns the first decoded byte and its encoded length (3 for `%41`). A `%` that starts no valid escape
/// stands for itself.
fn first_byte(text: &[u8]) -> Option<(u8, usize)> {
    let digit = |at: usize| text.get(at).and_then(|byte| char::from(*byte).to_digit(16));
    match (text.first()?, digit(1), digit(2)) {
        (b'%', Some(high), Some(low)) => Some(((high * 16 + low) as u8, 3)),
        (byte, ..) => Some((*byte, 1)),
    }
}

/// Whether the path has a `%` that starts no valid escape, as in `/%zz`. Decoding the bytes after such a `%`
/// could create a new escape: `/%%32%65` would become `/%2e`.
fn has_invalid_escape(mut path: &[u8]) -> bool {
    while let Some((byte, length)) = first_byte(path) {
        if byte == b'%' && length == 1 {
            return true;
        }
        path = &path[length..];
    }
    false
}

/// Resolves `.`, `..` and `//`. A slash at the end stays.
fn resolve(path: &str) -> String {
    let mut segments: Vec<&str> = Vec::new();
    for segment in path.split('/') {
        match segment {
            "" | "." => (),
            ".." => drop(segments.pop()),
            segment => segments.push(segment),
        }
    }
    let end = if path.ends_with('/') && !segments.is_empty() {
        "/"
    } else {
        ""
    };
    format!("/{}{end}", segments.join("/"))
}

fn is_unreserved(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"-._~".contains(&byte)
}

/// Whether a byte is reserved according to RFC 3986, 2.2, or is `%`.
fn is_reserved(byte: u8) -> bool {
    b":/?#[]@!$&'()*+,;=%".contains(&byte)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn cleaned(path: &str) -> Option<String> {
        clean(path).map(Cow::into_owned)
    }

    /// Traefik's `pkg/server/server_entrypoint_tcp_test.go`: `TestSanitizePath`, `TestPathOperations`.
    #[test]
    fn paths_are_cleaned_as_in_traefik() {
        let cases = [
            ("/b", "/b"),
            ("/b/", "/b/"),
            ("/../../b/", "/b/"),
            ("/a/b/..", "/a"),
            ("/a/b/../", "/a/"),
            ("/..///b///", "/b/"),
            ("/a/./b", "/a/b"),
            ("/a//b", "/a/b"),
            ("/a/..//c/.././b", "/b"),
            ("/a/../b/%41%42%43//%2f/", "/b/ABC/%2F/"),
            ("/a/%2E%2E/%2E%2E/b/", "/b/"),
            ("/a/%2e%2e/b", "/b"),
            ("/a/%252E%252E/%252E%252E/b/", "/a/%252E%252E/%252E%252E/b/"),
            ("/foo%20bar", "/foo%20bar"),
            ("/foo%2fbar", "/foo%2Fbar"),
            ("/..", "/"),
            ("/", "/"),
            ("*", "*"),
            ("/a..b/c...", "/a..b/c..."),
        ];
        for (path, expected) in cases {
            assert_eq!(cleaned(path).as_deref(), Some(expected), "{path}");
        }
    }

    /// Traefik forwards these paths.
    #[test]
    fn encoded_traversal_is_rejected() {
        for path in [
            "/100%",
            "/%%32%65%%32%65/b",
            "/a/..%2Fb/",
            "/a/..%2fb",
            "/a/%2e%2e%2fb",
            "/a/..\\b",
            "/a/..%5cb",
            "/a/..;/b",
            "/a/..;x=1/b",
            "/a%2f../%2f..%3b",
        ] {
            assert_eq!(cleaned(path), None, "{path}");
        }
    }

    #[test]
    fn rules_match_decoded_path() {
        let exact = |path| RequestPath::new(path).unwrap().exact.into_owned();
        assert_eq!(exact("/foo%20bar"), "/foo bar");
        assert_eq!(exact("/a%2Fb%7Bc%7D"), "/a%2Fb{c}");
        assert_eq!(exact("/%C3%A4"), "/ä");
    }

    #[test]
    fn loose_path_covers_lenient_servers() {
        for path in [
            "/admin/x",
            "/ADMIN/x",
            "/%2Fadmin/x",
            "/admin%2Fx",
            "/admin\\x",
            "/admin;v=1/x",
            "/.%2Fadmin/x",
        ] {
            assert_eq!(RequestPath::new(path).unwrap().loose(), "/admin/x", "{path}");
        }
    }

    #[test]
    fn a_prefix_is_stripped_from_an_encoded_path() {
        assert_eq!(strip_prefix("/foo%20bar/a%2Fb", "/foo bar"), Some("/a%2Fb"));
        assert_eq!(strip_prefix("/api", "/api/"), None);
        assert_eq!(strip_prefix("/ä/x", "/ä"), Some("/x"));
    }

    proptest! {
        #[test]
        fn cleaning_is_idempotent(path in "/([a-c./%25eEfF;\\\\]|%2[eEfF5]|%5c){0,12}") {
            if let Some(once) = cleaned(&path) {
                prop_assert_eq!(cleaned(&once), Some(once.clone()));
                let has_way_up = once.split('/').any(|segment| segment == "..");
                prop_assert!(!has_way_up && !once.contains("//"));
            }
        }

        #[test]
        fn any_text_becomes_a_path(path in "\\PC{0,20}") {
            prop_assert!(with_query(&path, Some("a=1")).is_some());
        }
    }
}
