//! Writes the deny list. It is not part of [`crate::Tables`], because it is too large to compare in each
//! sync. It applies to the ports that have the flag [`crate::PublishedFlags::DENY_LIST`].

use ipnet::IpNet;

use super::{Datapath, DatapathError};

impl Datapath {
    /// Replaces the deny list with `networks`. This reads every entry of the map.
    ///
    /// # Errors
    /// When the map cannot be read or written. The list is then partly changed.
    pub fn replace_bans(&mut self, networks: impl Iterator<Item = IpNet>) -> Result<(), DatapathError> {
        Ok(self.maps.denied.replace(networks)?)
    }

    /// Adds and removes bans. The cost does not depend on the length of the list.
    ///
    /// # Errors
    /// When the map cannot be written. The list is then partly changed.
    pub fn update_bans(&mut self, added: &[IpNet], removed: &[IpNet]) -> Result<(), DatapathError> {
        Ok(self.maps.denied.update(added, removed)?)
    }

    /// Sets the clients to which bans do not apply.
    ///
    /// # Errors
    /// When the map cannot be read or written.
    pub fn replace_ban_exemptions(
        &mut self,
        networks: impl Iterator<Item = IpNet>,
    ) -> Result<(), DatapathError> {
        Ok(self.maps.deny_exempt.replace(networks)?)
    }
}
