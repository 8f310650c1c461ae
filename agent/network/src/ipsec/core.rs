//! Decodes the kernel's IPsec policies, and finds out whether they cover another node.

pub(crate) mod policies;
