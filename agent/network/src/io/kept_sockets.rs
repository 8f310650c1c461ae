//! Keeps sockets open while the agent restarts, so that their clients wait instead of failing. These are the
//! containers' DNS sockets, and the sockets of the proxy of host ports.
//!
//! An agent that stops gives the sockets to systemd's file descriptor store (sd_notify(3)). systemd closes them unless
//! it starts the agent again. A socket can keep a container's namespace alive, so the next agent empties the store at
//! once, and closes the sockets that nothing claims.

use std::collections::BTreeMap;
use std::io::{self, IoSlice, IoSliceMut};
use std::os::fd::{AsFd, AsRawFd, FromRawFd, OwnedFd};
use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, UnixAddr, getsockopt, recvmsg, sendmsg, setsockopt,
    sockopt,
};
use parking_lot::Mutex;
use sd_notify::NotifyState;
use tokio::time::{Instant, sleep_until};

/// How long a socket waits to be claimed. A locked manager starts no network.
const CLAIM_PERIOD: Duration = Duration::from_secs(20);
/// Sockets whose names have this prefix get an entry in systemd's store.
pub(crate) const DNS_PREFIX: &str = "dns-";
/// The entry whose receive queue holds all other sockets, each in a datagram with its name. There can be tens of
/// thousands, and systemd compares each new entry with all earlier ones.
const BUNDLE: &str = "bundle";
/// The queue's memory for each datagram is below this size, in bytes.
const BYTES_PER_SOCKET: usize = 2048;
const MAX_NAME_LENGTH: usize = 255;

type Named = (String, OwnedFd);

/// The sockets that nothing serves, by name, each with the time at which it is closed. They belong to the process,
/// because systemd passes them before a network exists, and takes them after it has stopped.
static KEPT: Mutex<BTreeMap<String, (OwnedFd, Instant)>> = Mutex::new(BTreeMap::new());

/// Takes the previous agent's sockets from systemd. Call it once, before the process starts another program.
///
/// # Errors
/// When systemd's variables are invalid, it cannot be notified, or the bundle cannot be read.
pub fn inherit() -> io::Result<()> {
    // SAFETY: systemd has opened these descriptors for this process, and nothing else takes them.
    let own = |(fd, name)| (name, unsafe { OwnedFd::from_raw_fd(fd) });
    let mut sockets = BTreeMap::from_iter(sd_notify::listen_fds_with_names()?.map(own));
    let remove = |name: &String| sd_notify::notify(&[NotifyState::FdStoreRemove, NotifyState::FdName(name)]);
    let removed = sockets.keys().try_for_each(remove);
    let bundle = sockets.remove(BUNDLE);
    keep(sockets);
    if let Some(bundle) = bundle {
        keep(unpack(&bundle)?);
    }
    removed
}

/// Gives the sockets to systemd. Call it after their users have stopped.
///
/// # Errors
/// When systemd cannot be notified, or the bundle cannot be written.
pub fn store() -> io::Result<()> {
    let send = |name: &str, socket: &OwnedFd| {
        sd_notify::notify_with_fds(
            &[NotifyState::FdStore, NotifyState::FdName(name)],
            &[socket.as_fd()],
        )
    };
    let sockets = std::mem::take(&mut *KEPT.lock()).into_iter();
    let (single, bundled): (Vec<Named>, Vec<Named>) = sockets
        .map(|(name, (socket, _))| (name, socket))
        .partition(|(name, _)| name.starts_with(DNS_PREFIX));
    single.iter().try_for_each(|(name, socket)| send(name, socket))?;
    if !bundled.is_empty() {
        send(BUNDLE, &pack(&bundled)?)?;
    }
    Ok(())
}

/// Keeps the sockets for [`CLAIM_PERIOD`], or for the next agent.
pub(crate) fn keep(sockets: impl IntoIterator<Item = Named>) {
    let deadline = Instant::now() + CLAIM_PERIOD;
    let entries = sockets
        .into_iter()
        .map(|(name, socket)| (name, (socket, deadline)));
    KEPT.lock().extend(entries);
    tokio::spawn(async move {
        sleep_until(deadline).await;
        KEPT.lock().retain(|_, (_, until)| *until > deadline);
    });
}

pub(crate) fn claim(name: &str) -> Option<OwnedFd> {
    Some(KEPT.lock().remove(name)?.0)
}

/// Takes the sockets whose names begin with `prefix`. The keys are the rest of the names.
pub(crate) fn claim_all(prefix: &str) -> BTreeMap<String, OwnedFd> {
    let range = prefix.to_string()..format!("{prefix}{}", char::MAX);
    let mut kept = KEPT.lock();
    let claimed = kept.extract_if(range, |_, _| true);
    claimed
        .map(|(name, (socket, _))| (name[prefix.len()..].to_string(), socket))
        .collect()
}

fn pack(sockets: &[Named]) -> io::Result<OwnedFd> {
    let (sender, bundle) = UnixDatagram::pair()?;
    let size = sockets.len() * BYTES_PER_SOCKET;
    if size > getsockopt(&sender, sockopt::SndBuf)? {
        setsockopt(&sender, sockopt::SndBufForce, &size)?;
    }
    for (name, socket) in sockets {
        let (name, fds) = ([IoSlice::new(name.as_bytes())], [socket.as_raw_fd()]);
        let rights = [ControlMessage::ScmRights(&fds)];
        sendmsg::<UnixAddr>(sender.as_raw_fd(), &name, &rights, MsgFlags::MSG_DONTWAIT, None)?;
    }
    Ok(bundle.into())
}

fn unpack(bundle: &OwnedFd) -> io::Result<Vec<Named>> {
    let mut sockets = Vec::new();
    loop {
        let (mut name, mut control) = ([0; MAX_NAME_LENGTH], nix::cmsg_space!(libc::c_int));
        let mut buffers = [IoSliceMut::new(&mut name)];
        let flags = MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_CMSG_CLOEXEC;
        let message = match recvmsg::<UnixAddr>(bundle.as_raw_fd(), &mut buffers, Some(&mut control), flags) {
            Err(Errno::EAGAIN) => return Ok(sockets),
            received => received?,
        };
        let (length, rights) = (message.bytes, message.cmsgs()?.next());
        if let Some(ControlMessageOwned::ScmRights(fds)) = rights {
            let name = String::from_utf8_lossy(&name[..length]);
            // SAFETY: the kernel has just opened these descriptors for this call.
            let own = |fd| (name.to_string(), unsafe { OwnedFd::from_raw_fd(fd) });
            sockets.extend(fds.into_iter().map(own));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_claimed_sockets_stay_open() {
        let names = ["a 1", "a 2", "ab", "b"];
        let (sockets, peers): (Vec<_>, Vec<_>) = names.iter().map(|_| UnixDatagram::pair().unwrap()).unzip();
        let named = names.into_iter().zip(sockets);
        let bundle = pack(&Vec::from_iter(
            named.map(|(name, socket)| (name.into(), socket.into())),
        ))
        .unwrap();
        keep(unpack(&bundle).unwrap());
        let claimed = (claim_all("a "), claim("b").unwrap());
        assert!(claimed.0.keys().eq(["1", "2"]));
        let are_open = || Vec::from_iter(peers.iter().map(|peer| peer.send(b"query").is_ok()));
        assert_eq!(are_open(), [true; 4]);
        tokio::time::sleep(2 * CLAIM_PERIOD).await;
        assert_eq!(are_open(), [true, true, false, true]);
        assert!(claim("ab").is_none());
    }
}
