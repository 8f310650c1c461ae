//! The error type for file operations, and helpers that tolerate a missing file.

use std::io;
use std::path::{Path, PathBuf};

/// A failed operation on a file or directory.
#[derive(Debug, thiserror::Error)]
#[error("{operation} {path}: {source}")]
pub struct FileError {
    operation: String,
    path: PathBuf,
    source: io::Error,
}

/// Adds the operation and the path to the error of a system call.
pub trait FileContext<T> {
    /// `operation` precedes the path in the message, for example "read the keys".
    fn on_file(self, operation: &str, path: impl AsRef<Path>) -> Result<T, FileError>;
}

impl<T, E: Into<io::Error>> FileContext<T> for Result<T, E> {
    fn on_file(self, operation: &str, path: impl AsRef<Path>) -> Result<T, FileError> {
        self.map_err(|source| FileError {
            operation: operation.to_string(),
            path: path.as_ref().to_path_buf(),
            source: source.into(),
        })
    }
}

/// Turns the error "not found" into `None`. Other errors remain.
pub fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

/// Like [`if_found`], but returns the default value. Use it where a missing file is equivalent to an empty or
/// removed one.
pub fn default_if_not_found<T: Default>(result: io::Result<T>) -> io::Result<T> {
    if_found(result).map(Option::unwrap_or_default)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_not_found_is_ignored() {
        let failure = |code| Err::<String, _>(io::Error::from_raw_os_error(code));
        assert_eq!(if_found(failure(2)).unwrap(), None);
        assert_eq!(default_if_not_found(failure(2)).unwrap(), "");
        let error = default_if_not_found(failure(13))
            .on_file("read the keys", "/keys")
            .unwrap_err();
        assert_eq!(crate::chain(&error), "read the keys /keys: permission denied");
    }
}
