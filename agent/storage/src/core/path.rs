//! Paths inside a folder. A path is bytes: names joined by `/`. The folder itself has the empty path.

/// The longest path in bytes. The kernel limits only the path of one call, so a folder can hold longer paths than `PATH_MAX`.
pub const MAX_LENGTH: usize = 16 << 10;

/// Whether the path names the folder or something in it, in the only way to write that path.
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

/// The parent's path and the last name.
pub fn split(path: &[u8]) -> (&[u8], &[u8]) {
    match path.iter().rposition(|byte| *byte == b'/') {
        Some(slash) => (&path[..slash], &path[slash + 1..]),
        None => (b"", path),
    }
}

/// The path for a message: in quotes, without control characters, and only its end if it is long.
pub fn show(path: &[u8]) -> String {
    if path.is_empty() {
        return "the folder".to_string();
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
