//! Paths relative to a root directory. A path is a byte string of names joined by `/`. The root itself has
//! the empty path.

/// The max length of a path, in bytes. The kernel only limits the path of a single call, so a directory can
/// contain paths longer than `PATH_MAX`.
pub const MAX_LENGTH: usize = 16 << 10;

/// Whether the path is in canonical form, and refers to the root directory or something inside it.
pub fn is_valid(path: &[u8]) -> bool {
    let is_name = |name: &[u8]| !matches!(name, b"" | b"." | b"..") && !name.contains(&0);
    path.is_empty() || path.len() <= MAX_LENGTH && path.split(|byte| *byte == b'/').all(is_name)
}

pub fn join(parent: &[u8], name: &[u8]) -> Vec<u8> {
    if parent.is_empty() {
        name.to_vec()
    } else {
        [parent, b"/", name].concat()
    }
}

/// Splits a path into the parent's path and the last component.
pub fn split(path: &[u8]) -> (&[u8], &[u8]) {
    match path.iter().rposition(|byte| *byte == b'/') {
        Some(slash) => (&path[..slash], &path[slash + 1..]),
        None => (b"", path),
    }
}

/// Formats a path for a message: quoted, with control characters escaped, and shortened to its end if it is
/// long.
pub fn display(path: &[u8]) -> String {
    if path.is_empty() {
        return "the directory".to_string();
    }
    let cut = path.len().saturating_sub(200);
    let dots = if cut > 0 { "..." } else { "" };
    format!("{dots}{:?}", String::from_utf8_lossy(&path[cut..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_paths_that_stay_inside_are_valid() {
        for path in [&b""[..], b"a", b"a/b", b"...", b"\xff\n/ "] {
            assert!(is_valid(path), "{path:?}");
        }
        for path in [&b"/a"[..], b"a/", b"a//b", b".", b"..", b"a/../b", b"a\0b"] {
            assert!(!is_valid(path), "{path:?}");
        }
        assert!(!is_valid(&[b'a'; MAX_LENGTH + 1]));
    }
}
