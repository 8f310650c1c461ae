//! The errors of rtnetlink requests.

use std::io;

use skep_common::FileError;

#[derive(Debug, thiserror::Error)]
pub enum LinkError {
    #[error("open rtnetlink: {0}")]
    Open(#[source] io::Error),
    #[error("{operation} {object}: {source}")]
    Change {
        operation: &'static str,
        object: String,
        source: rtnetlink::Error,
    },
    #[error("interface {0} is gone right after it was created")]
    Vanished(String),
    #[error(
        "VXLAN device {name} holds UDP port {port}: remove it, or give the swarm another --data-path-port"
    )]
    PortTaken { name: String, port: u16 },
    #[error(transparent)]
    File(#[from] FileError),
}

impl LinkError {
    /// Whether the error means that the interface name is already in use.
    pub fn is_name_in_use(&self) -> bool {
        let Self::Change { source, .. } = self else {
            return false;
        };
        matches!(source, rtnetlink::Error::NetlinkError(message) if message.code == -libc::EEXIST)
    }
}

pub(crate) fn errno(error: &rtnetlink::Error) -> Option<i32> {
    match error {
        rtnetlink::Error::NetlinkError(message) => Some(-message.code),
        _ => None,
    }
}

/// Ignores the error for an interface, route or rule that has vanished since it was listed.
pub(crate) fn unless_gone(result: Result<(), rtnetlink::Error>) -> Result<(), rtnetlink::Error> {
    match result {
        Err(error)
            if matches!(
                errno(&error),
                Some(libc::ENODEV | libc::ENETDOWN | libc::ESRCH | libc::ENOENT)
            ) =>
        {
            Ok(())
        }
        result => result,
    }
}

pub fn netlink_error<T: ToString + ?Sized>(
    operation: &'static str,
    object: &T,
) -> impl FnOnce(rtnetlink::Error) -> LinkError {
    let object = object.to_string();
    move |source| LinkError::Change {
        operation,
        object,
        source,
    }
}
