//! Defines the API versions that Skep accepts ("client version ... is too old"), advertises, and uses with
//! the Docker Engine. `versioned_options.rs` handles the options that a version lacks.

use std::fmt;

/// The oldest accepted version. Docker has raised its own minimum over the years, which broke tools.
pub const MIN_VERSION: ApiVersion = ApiVersion::v1(24);
/// The newest API version whose request and response formats Skep knows. Requests that are not about
/// the swarm may have any newer version that the Engine accepts.
pub const MAX_VERSION: ApiVersion = ApiVersion::v1(57);
/// The lowest API version that Skep advertises. Releases 29.0 to 29.2 of the docker CLI reject a server that
/// advertises a lower API version.
pub const MIN_ADVERTISED_VERSION: ApiVersion = ApiVersion::v1(44);

/// An API version of the form `major.minor`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ApiVersion {
    pub major: u32,
    pub minor: u32,
}

impl ApiVersion {
    pub const fn v1(minor: u32) -> ApiVersion {
        ApiVersion { major: 1, minor }
    }

    /// Parses a version such as `1.41`.
    pub fn parse(text: &str) -> Option<ApiVersion> {
        let (major, minor) = text.split_once('.')?;
        Some(ApiVersion {
            major: major.parse().ok()?,
            minor: minor.parse().ok()?,
        })
    }
}

impl fmt::Display for ApiVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.major, self.minor)
    }
}

/// The error for an API version that is not accepted. The messages are from moby
/// daemon/server/middleware/version.go.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OutOfRange {
    #[error(
        "client version {0} is too old. Minimum supported API version is {MIN_VERSION}, please upgrade your client to a newer version"
    )]
    TooOld(ApiVersion),
    #[error("client version {version} is too new. Maximum supported API version is {newest}")]
    TooNew { version: ApiVersion, newest: ApiVersion },
}

/// Splits the `/vX.Y` prefix off a path. A first segment that is not a valid version stays in the path.
pub fn split(path: &str) -> (Option<ApiVersion>, &str) {
    let Some(rest) = path.strip_prefix("/v") else {
        return (None, path);
    };
    let end = rest.find('/').unwrap_or(rest.len());
    let (text, tail) = rest.split_at(end);
    match ApiVersion::parse(text) {
        Some(version) => (Some(version), if tail.is_empty() { "/" } else { tail }),
        None => (None, path),
    }
}

/// Checks a client's version. `engine` is the Engine's newest version, if the Engine serves the request.
pub fn check(version: ApiVersion, engine: Option<ApiVersion>) -> Result<(), OutOfRange> {
    let newest = engine.map_or(MAX_VERSION, |engine| engine.max(MAX_VERSION));
    if version < MIN_VERSION {
        return Err(OutOfRange::TooOld(version));
    }
    if version > newest {
        return Err(OutOfRange::TooNew { version, newest });
    }
    Ok(())
}

/// The version that `/_ping` and `/version` report, given the Engine's newest version, if known. It is
/// never above [`MAX_VERSION`], because a client negotiates one version for all its requests.
pub fn advertised(engine: Option<ApiVersion>) -> ApiVersion {
    match engine {
        Some(engine) => MAX_VERSION.min(engine).max(MIN_ADVERTISED_VERSION),
        None => MIN_ADVERTISED_VERSION,
    }
}

/// Returns the API version to use with the Engine: the client's `version`, clamped to the range that the
/// Engine supports.
pub fn for_engine(version: ApiVersion, oldest: ApiVersion, newest: ApiVersion) -> ApiVersion {
    version.min(newest).max(oldest.min(newest))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn v(text: &str) -> ApiVersion {
        ApiVersion::parse(text).unwrap()
    }

    #[test]
    fn splits_version_prefix() {
        assert_eq!(split("/_ping"), (None, "/_ping"));
        assert_eq!(split("/v1.41/nodes/x"), (Some(v("1.41")), "/nodes/x"));
        assert_eq!(split("/volumes"), (None, "/volumes"));
        assert_eq!(split("/version"), (None, "/version"));
    }

    #[test]
    fn accepts_the_versions_of_skep_and_of_the_engine() {
        assert_eq!(check(v("1.23"), None), Err(OutOfRange::TooOld(v("1.23"))));
        assert_eq!(check(v("1.57"), Some(v("1.41"))), Ok(()));
        assert_eq!(check(v("1.60"), Some(v("1.60"))), Ok(()));
        assert_eq!(
            check(v("1.58"), None).unwrap_err().to_string(),
            "client version 1.58 is too new. Maximum supported API version is 1.57"
        );
    }

    #[test]
    fn advertises_and_maps_versions() {
        assert_eq!(advertised(Some(v("1.41"))), v("1.44"));
        assert_eq!(advertised(Some(v("1.47"))), v("1.47"));
        assert_eq!(advertised(Some(v("1.60"))), v("1.57"));
        assert_eq!(advertised(None), v("1.44"));
        assert_eq!(for_engine(v("1.53"), v("1.12"), v("1.41")), v("1.41"));
        assert_eq!(for_engine(v("1.24"), v("1.40"), v("1.52")), v("1.40"));
        assert_eq!(for_engine(v("1.43"), v("1.24"), v("1.45")), v("1.43"));
    }
}
