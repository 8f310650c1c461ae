//! Uses real sockets to test what the relay forwards to the agent, and what responds while the agent is down.

use std::path::Path;

use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio::task::JoinHandle;

use super::*;

/// Responds to each connection with `name` and the first bytes that it read.
fn serve(path: &Path, name: &'static str) -> JoinHandle<()> {
    let listener = UnixListener::bind(path).unwrap();
    tokio::spawn(async move {
        loop {
            let (mut client, _) = listener.accept().await.unwrap();
            // The relay also connects without a request, to see whether the agent is back.
            let Some(request) = read_head(&mut client, Vec::new()).await.unwrap() else {
                continue;
            };
            client.write_all(name.as_bytes()).await.unwrap();
            client.write_all(&request).await.unwrap();
        }
    })
}

fn relay(dir: &TempDir, timeout: Duration) {
    let path = |name: &str| dir.path().join(name);
    let listener = UnixListener::bind(path("docker")).unwrap();
    tokio::spawn(Relay::new(path("agent"), path("engine"), None, timeout).serve(listener));
}

async fn send_request(dir: &TempDir, request: &str) -> String {
    let mut client = UnixStream::connect(dir.path().join("docker")).await.unwrap();
    client.write_all(request.as_bytes()).await.unwrap();
    let mut response = Vec::new();
    client.read_to_end(&mut response).await.unwrap();
    String::from_utf8_lossy(&response).into_owned()
}

#[skep_sim_kernel::test]
async fn without_agent_only_non_swarm_requests_reach_engine() {
    let dir = tempfile::tempdir().unwrap();
    relay(&dir, Duration::ZERO);
    let _engine = serve(&dir.path().join("engine"), "engine ");
    let response = send_request(&dir, "GET /v1.41/containers/json HTTP/1.1\r\nHost: x\r\n\r\n").await;
    assert_eq!(
        response,
        "engine GET /v1.41/containers/json HTTP/1.1\r\nConnection: close\r\nHost: x\r\n\r\n"
    );
    let upgrade = "POST /exec/1/start HTTP/1.1\r\nUpgrade: tcp\r\n\r\n";
    assert_eq!(send_request(&dir, upgrade).await, format!("engine {upgrade}"));
    let http2 = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
    assert_eq!(send_request(&dir, http2).await, format!("engine {http2}"));
    let swarm = "POST /v1.41/swarm/init HTTP/1.1\r\nContent-Length: 2\r\n\r\n{}";
    let overlay = "POST /networks/create HTTP/1.1\r\nContent-Length: 20\r\n\r\n{\"Driver\":\"overlay\"}";
    for request in [swarm, overlay] {
        let refused = send_request(&dir, request).await;
        assert!(
            refused.starts_with("HTTP/1.1 503") && refused.contains(AGENT_DOWN_MESSAGE),
            "{refused}"
        );
    }
    let bridge = overlay.replace("\"overlay\"", "\"bridge\" ");
    assert!(
        send_request(&dir, &bridge)
            .await
            .starts_with("engine POST /networks/create")
    );
}

#[skep_sim_kernel::test]
async fn requests_wait_for_an_agent_that_restarts() {
    let dir = tempfile::tempdir().unwrap();
    relay(&dir, AGENT_WAIT_TIMEOUT);
    let request = "GET /services HTTP/1.1\r\n\r\n";
    let waiting = send_request(&dir, request);
    tokio::pin!(waiting);
    tokio::select! {
        response = &mut waiting => panic!("{response}"),
        () = sleep(RETRY_DELAY * 2) => {}
    }
    let _agent = serve(&relay_socket(&dir.path().join("agent")), "agent ");
    let response = waiting.await;
    assert!(
        response.starts_with("agent ") && response.ends_with(request),
        "{response}"
    );
}

#[skep_sim_kernel::test]
async fn relay_sends_peer_uid_to_agent() {
    let dir = tempfile::tempdir().unwrap();
    let _agent = serve(&relay_socket(&dir.path().join("agent")), "");
    relay(&dir, Duration::ZERO);
    let request = "GET /services HTTP/1.1\r\n\r\n";
    let uid = nix::unistd::getuid().as_raw().to_be_bytes();
    let mut client = UnixStream::connect(dir.path().join("docker")).await.unwrap();
    client.write_all(request.as_bytes()).await.unwrap();
    let mut received = Vec::new();
    client.read_to_end(&mut received).await.unwrap();
    assert_eq!(received, [&uid[..], request.as_bytes()].concat());
}

#[skep_sim_kernel::test]
async fn only_the_streams_of_a_local_exec_bypass_the_agent() {
    let exec = |target| format!("POST {target} HTTP/1.1\r\nUpgrade: tcp\r\n\r\n");
    let local = exec("/v1.52/exec/1f/start");
    for (status, request, bypasses) in [
        ("HTTP/1.0 200 ", local.clone(), true),
        ("HTTP/1.0 200 ", exec("/exec/1f/start"), true),
        ("HTTP/1.0 404 ", local.clone(), false),
        ("HTTP/1.0 200 ", local.replace("Upgrade", "Other"), false),
        ("HTTP/1.0 200 ", exec("/exec/1f/resize"), false),
        ("HTTP/1.0 200 ", exec("/v1.52/containers/exec/1f/start"), false),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let _agent = serve(&relay_socket(&dir.path().join("agent")), "agent ");
        let _engine = serve(&dir.path().join("engine"), status);
        relay(&dir, Duration::ZERO);
        let response = send_request(&dir, &request).await;
        match bypasses {
            true => assert_eq!(response, format!("{status}{}", exec("/exec/1f/start"))),
            false => assert!(
                response.starts_with("agent ") && response.ends_with(&request),
                "{response}"
            ),
        }
    }
}
