//! Finds the host user and group that a container's root maps to. With Docker's `userns-remap`, that user is
//! not the host's root, so the files that the agent creates for a task need different owners.

use std::path::Path;

/// The host's ids of a container's user 0 and group 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UsernsRemap {
    uid: u32,
    gid: u32,
}

impl UsernsRemap {
    /// Derives the mapping from two fields of the Engine's `/info`. An Engine that remaps users keeps its
    /// data in a directory named `UID.GID`.
    pub fn from_engine_info(security_options: &[String], data_root: &Path) -> UsernsRemap {
        let is_on = security_options.iter().any(|option| option == "name=userns");
        let ids = || {
            let (uid, gid) = data_root.file_name()?.to_str()?.split_once('.')?;
            Some(UsernsRemap {
                uid: uid.parse().ok()?,
                gid: gid.parse().ok()?,
            })
        };
        ids().filter(|_| is_on).unwrap_or_default()
    }

    /// Maps a container's uid and gid to the host's. As in Swarm, the mapping is assumed to be one contiguous
    /// range. Returns `None` on overflow.
    pub fn to_host_ids(self, uid: u32, gid: u32) -> Option<(u32, u32)> {
        Some((self.uid.checked_add(uid)?, self.gid.checked_add(gid)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn owners_are_remapped_only_with_userns_remap() {
        let of =
            |option: &str, root: &str| UsernsRemap::from_engine_info(&[option.to_string()], Path::new(root));
        let remapped = of("name=userns", "/var/lib/docker/100000.200000");
        assert_eq!(remapped.to_host_ids(7, 8), Some((100_007, 200_008)));
        assert_eq!(remapped.to_host_ids(u32::MAX, 0), None);
        assert_eq!(of("name=cgroupns", "/data/20.10").to_host_ids(7, 8), Some((7, 8)));
    }
}
