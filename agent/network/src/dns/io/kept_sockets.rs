//! Keeps the containers' DNS sockets open while the agent restarts, so that queries wait instead of failing.
//!
//! An agent that stops gives the sockets to systemd's file descriptor store (sd_notify(3)). systemd closes them unless
//! it starts the agent again. A socket keeps its container's namespace alive, so the next agent empties the store at
//! once, and closes the sockets that no container claims.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsFd, FromRawFd, OwnedFd};
use std::time::Duration;

use parking_lot::Mutex;
use sd_notify::NotifyState;
use tokio::time::{Instant, sleep_until};

/// How long a socket waits for the network to start. A locked manager starts none.
const CLAIM_PERIOD: Duration = Duration::from_secs(20);

/// The sockets that no resolver serves, by name, each with the time at which it is closed. They belong to the process,
/// because systemd passes them before a network exists, and takes them after it has stopped.
static KEPT: Mutex<BTreeMap<String, (OwnedFd, Instant)>> = Mutex::new(BTreeMap::new());

/// Takes the previous agent's sockets from systemd. Call it once, before the process starts another program.
///
/// # Errors
/// When systemd's variables are invalid, or it cannot be notified.
pub fn inherit() -> io::Result<()> {
    // SAFETY: systemd has opened these descriptors for this process, and nothing else takes them.
    let own = |(fd, name)| (name, unsafe { OwnedFd::from_raw_fd(fd) });
    let sockets = Vec::from_iter(sd_notify::listen_fds_with_names()?.map(own));
    let names = Vec::from_iter(sockets.iter().map(|(name, _)| name.clone()));
    keep_named(sockets);
    let remove = |name: &String| sd_notify::notify(&[NotifyState::FdStoreRemove, NotifyState::FdName(name)]);
    names.iter().try_for_each(remove)
}

/// Gives the sockets to systemd. Call it after the network has stopped.
///
/// # Errors
/// When systemd cannot be notified.
pub fn store() -> io::Result<()> {
    let sockets = std::mem::take(&mut *KEPT.lock());
    sockets.iter().try_for_each(|(name, (socket, _))| {
        sd_notify::notify_with_fds(
            &[NotifyState::FdStore, NotifyState::FdName(name)],
            &[socket.as_fd()],
        )
    })
}

/// Keeps each container's UDP and TCP socket for the next network.
pub(crate) fn keep(containers: impl Iterator<Item = (u32, [OwnedFd; 2])>) {
    let named = containers.flat_map(|(container, sockets)| names(container).into_iter().zip(sockets));
    keep_named(named.collect());
}

pub(crate) fn claim(container: u32) -> Option<[OwnedFd; 2]> {
    let [udp, tcp] = names(container).map(|name| KEPT.lock().remove(&name));
    Some([udp?.0, tcp?.0])
}

fn names(container: u32) -> [String; 2] {
    ["udp", "tcp"].map(|transport| format!("dns-{transport}-{container}"))
}

fn keep_named(sockets: Vec<(String, OwnedFd)>) {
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

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixDatagram;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_claimed_sockets_stay_open() {
        let pairs = || [(); 2].map(|()| UnixDatagram::pair().unwrap());
        let ([(a, claimed), (b, _)], [(c, unclaimed), (d, _)]) = (pairs(), pairs());
        keep([(1, [a.into(), b.into()]), (2, [c.into(), d.into()])].into_iter());
        let _sockets = claim(1).unwrap();
        unclaimed.send(b"query").unwrap();
        tokio::time::sleep(2 * CLAIM_PERIOD).await;
        claimed.send(b"query").unwrap();
        unclaimed.send(b"query").unwrap_err();
        assert!(claim(2).is_none());
    }
}
