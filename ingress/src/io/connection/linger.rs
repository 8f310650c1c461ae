//! Closes a connection whose client is still sending. If the socket were closed at once, the kernel would answer the rest with a reset,
//! and the client would lose the answer that it has not read yet: "connection reset" in place of "413 Content Too Large".

use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::runtime::Handle;

use super::{Link, Socket};

/// At most so long and so much is read and thrown away.
const PATIENCE: Duration = Duration::from_secs(2);
const ENOUGH: u64 = 1 << 20;

/// The connection counts for its client (`link`) until it is closed.
pub fn close(socket: Socket, link: Arc<Link>) {
    let Ok(runtime) = Handle::try_current() else {
        return;
    };
    runtime.spawn(async move {
        let mut stream = match socket {
            Socket::Plain(stream) => stream,
            Socket::Tls(stream) => stream.into_inner().0,
        };
        // Whatever goes wrong here, the connection is closed at the end.
        stream.shutdown().await.ok();
        let rest = &mut stream.take(ENOUGH);
        tokio::time::timeout(PATIENCE, tokio::io::copy(rest, &mut tokio::io::sink()))
            .await
            .ok();
        drop(link);
    });
}
