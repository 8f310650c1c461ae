//! Tests a node's session with a slow leader: the leader's kernel accepts the node's packets, but the leader
//! responds late.

use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;

use super::*;
use crate::rpc::channel::{ANY_MANAGER, Dialer, Kind, Trust};
use crate::rpc::wire::dispatcher_client::DispatcherClient;
use crate::rpc::wire::{AgentMessage, NodeToManager};

/// Relays one connection to `to`. Stalls for each duration that it receives from `stalls`.
async fn relay(listener: TcpListener, to: SocketAddr, mut stalls: mpsc::Receiver<Duration>) {
    let (mut node, _) = listener.accept().await.unwrap();
    let mut manager = TcpStream::connect(to).await.unwrap();
    let mut copying = std::pin::pin!(copy_bidirectional(&mut node, &mut manager));
    loop {
        tokio::select! {
            Some(stall) = stalls.recv() => sleep(stall).await,
            _ = &mut copying => return,
        }
    }
}

#[skep_sim_kernel::test]
async fn session_survives_delayed_leader_pings() {
    let one = first_manager().await;
    let (_directory, _, joined) = one.join_as(&one.cluster().worker_token).await;
    let identity = joined.unwrap().identity;
    let address = free_address().to_string();
    let listener = TcpListener::bind(&address).await.unwrap();
    let (stall, stalls) = mpsc::channel(1);
    tokio::spawn(relay(listener, one.listen, stalls));
    let mut handle = open_session(&identity, vec![address]);
    assert!(matches!(next(&mut handle).await, SessionEvent::Connected { .. }));
    stall.send(Duration::from_secs(4)).await.unwrap();
    // The leader sends `CommitProof` every five seconds. The second one was sent after the stall began.
    let mut seen = 0;
    while seen < 2 {
        match next(&mut handle).await {
            SessionEvent::CommitProof(_) => seen += 1,
            SessionEvent::Disconnected { reason, .. } => panic!("{reason}"),
            _ => {}
        }
    }
    let dialer = Dialer::new(Trust::Member(credentials(&identity, Vec::new())), Arc::default());
    let mut client = DispatcherClient::new(dialer.channel(&one.listen.to_string(), ANY_MANAGER).unwrap());
    let response = client.get_leader(()).await.unwrap().into_inner();
    assert_eq!(response.leader, one.listen.to_string());
    stop_all([one]).await;
}

#[skep_sim_kernel::test]
async fn a_manager_waits_for_a_slow_handshake_and_a_late_status() {
    const DELAY: Duration = Duration::from_secs(15);
    let one = first_manager().await;
    let (_directory, _, joined) = one.join_as(&one.cluster().worker_token).await;
    let address = free_address().to_string();
    let listener = TcpListener::bind(&address).await.unwrap();
    let (stall, stalls) = mpsc::channel(1);
    stall.send(DELAY).await.unwrap();
    tokio::spawn(relay(listener, one.listen, stalls));
    let trust = Trust::Member(credentials(&joined.unwrap().identity, Vec::new()));
    let dialer = Dialer::new(trust, Arc::default()).with_kind(Kind::Session);
    let mut client = DispatcherClient::new(dialer.channel(&address, ANY_MANAGER).unwrap());
    client.get_leader(()).await.unwrap();
    let status = futures_util::stream::once(async {
        sleep(DELAY).await;
        let message = Some(AgentMessage::Status(hello()));
        NodeToManager { message }
    });
    client.session(status).await.unwrap();
    stop_all([one]).await;
}
