//! Lists kernel objects through rtnetlink, and repeats a dump that a concurrent change has interrupted.

use std::time::Duration;

use futures_util::{Stream, TryStreamExt};
use netlink_packet_route::AddressFamily;
use netlink_packet_route::route::RouteMessage;
use rtnetlink::{Error, Handle};
use tokio::time::sleep;

use crate::links::io::netlink_errors::{LinkError, errno, netlink_error};

const MAX_RETRIES: u32 = 200;
const RETRY_DELAY: Duration = Duration::from_millis(10);

/// Collects the dump that `start` requests.
pub(crate) async fn dump<T, S>(start: impl Fn() -> S) -> Result<Vec<T>, Error>
where
    S: Stream<Item = Result<T, Error>>,
{
    for _ in 0..MAX_RETRIES {
        match start().try_collect().await {
            // EBUSY means that the kernel is still sending the rest of the interrupted dump.
            Err(error) if matches!(error, Error::IncompleteDump) || errno(&error) == Some(libc::EBUSY) => {}
            result => return result,
        }
        sleep(RETRY_DELAY).await;
    }
    start().try_collect().await
}

/// Lists the routes of all tables.
///
/// # Errors
/// When the dump fails.
pub async fn routes(handle: &Handle, family: AddressFamily) -> Result<Vec<RouteMessage>, LinkError> {
    let routes = dump(|| handle.route().dump().match_family(family).execute()).await;
    routes.map_err(netlink_error("list", "routes"))
}
