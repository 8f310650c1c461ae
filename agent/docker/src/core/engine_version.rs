//! Decides which releases of the Docker Engine cannot run Skep's tasks, and on which `live-restore` works.

use std::ops::RangeInclusive;

/// Major, minor and patch number.
pub type Release = (u32, u32, u32);

const OLDEST: Release = (20, 10, 0);
/// These releases unlock a mutex that they have not locked when a container leaves the network of a plugin,
/// which ends dockerd (moby pull request 51558).
const CRASHING: RangeInclusive<Release> = (29, 0, 0)..=(29, 0, 2);

/// Older releases restore containers incompletely. For example, 20.10 never resumes their health checks.
const RELIABLE_LIVE_RESTORE: Release = (26, 0, 0);

/// What to do about an [`Unsupported`] Engine.
pub const REMEDY: &str = "install a newer package of docker.io or docker-ce";

/// Why an Engine is not supported. Each variant has the Engine's version.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unsupported {
    #[error("Docker {0} is too old: {major}.{minor} or later is needed", major = OLDEST.0, minor = OLDEST.1)]
    TooOld(String),
    #[error("Docker {0} crashes with network plugins such as Skep's: 29.0.3 or later is needed")]
    Crashes(String),
}

/// Checks a version such as `20.10.24+dfsg1`. Any other format passes, because release builds do not use one.
///
/// # Errors
/// Skep does not work with this release.
pub fn check(version: &str) -> Result<(), Unsupported> {
    match parse(version) {
        Some(release) if release < OLDEST => Err(Unsupported::TooOld(version.to_string())),
        Some(release) if CRASHING.contains(&release) => Err(Unsupported::Crashes(version.to_string())),
        _ => Ok(()),
    }
}

/// Whether containers work as before when they have outlasted a restart of this Engine. Like [`check`], this accepts
/// a version in an unknown format.
pub fn has_reliable_live_restore(version: &str) -> bool {
    parse(version).is_none_or(|release| release >= RELIABLE_LIVE_RESTORE)
}

/// Parses a version such as `20.10.24+dfsg1`. Returns `None` unless it begins with three numbers.
pub fn parse(version: &str) -> Option<Release> {
    let mut numbers = version.split(|c: char| !c.is_ascii_digit());
    let mut next = || numbers.next()?.parse().ok();
    Some((next()?, next()?, next()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_and_crashing_releases_are_refused() {
        assert_eq!(
            check("19.03.15").unwrap_err().to_string(),
            "Docker 19.03.15 is too old: 20.10 or later is needed"
        );
        for version in ["29.0.0-rc.1", "29.0.0", "29.0.1", "29.0.2+dfsg1"] {
            assert_eq!(check(version), Err(Unsupported::Crashes(version.to_string())));
        }
        for version in ["20.10.0", "28.5.2+dfsg4", "29.0.3", "29.0.10", "29.1.0", "dev"] {
            assert_eq!(check(version), Ok(()), "{version}");
        }
    }
}
