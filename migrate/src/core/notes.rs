//! Notes that tell users what a migration loses, changes or leaves uncertain. A note names objects, but never contains secret data.

/// Each note is a phrase that begins with its subject, such as `service web: ...`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Notes {
    /// Objects and settings that do not come along.
    pub left_behind: Vec<String>,
    /// Reasons why the result may not be what ran: damaged files, changes that were not confirmed, unfinished updates.
    pub doubts: Vec<String>,
    /// What comes along, but behaves in another way.
    pub differences: Vec<String>,
}

impl Notes {
    /// Whether something is lost or uncertain, so that the user has to agree to it.
    pub fn has_losses(&self) -> bool {
        !self.left_behind.is_empty() || !self.doubts.is_empty()
    }
}
