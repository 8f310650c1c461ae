//! Lists and watches the kernel's IPsec policies.

pub(crate) mod xfrm;
