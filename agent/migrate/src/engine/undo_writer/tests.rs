//! Tests how the steps are written when Docker refuses them. The Engine is scripted.
//! `tests/tests/machines/migrate_single_host.rs` has a real Engine.

use skep_model::NodeSpec;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixListener;

use super::*;

/// The start of a request, and the status and body of its response.
type Exchange = (&'static str, u16, &'static str);

/// The Engine expects exactly these requests, and goes away after the last one.
async fn with_engine(
    script: &[Exchange],
    work: impl AsyncFnOnce(&Path) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let dir = tempfile::tempdir().unwrap();
    let socket = dir.path().join("docker.sock");
    let listener = UnixListener::bind(&socket).unwrap();
    let engine = async move {
        for (expected, status, body) in script {
            let mut stream = BufReader::new(listener.accept().await.unwrap().0);
            let mut head = String::new();
            while !head.ends_with("\r\n\r\n") {
                assert!(stream.read_line(&mut head).await.unwrap() > 0);
            }
            assert!(head.starts_with(expected), "{head}");
            let length = head
                .lines()
                .find_map(|line| line.strip_prefix("content-length: "));
            let mut request = vec![0; length.map_or(0, |length| length.parse().unwrap())];
            stream.read_exact(&mut request).await.unwrap();
            let response = format!(
                "HTTP/1.1 {status} X\r\nContent-Length: {}\r\n\r\n{body}",
                body.len()
            );
            stream.write_all(response.as_bytes()).await.unwrap();
        }
    };
    let both = async { tokio::join!(work(&socket), engine).0 };
    tokio::time::timeout(Duration::from_secs(60), both).await.unwrap()
}

fn difference(steps: Vec<Step>) -> Difference {
    Difference {
        steps,
        ..Difference::default()
    }
}

async fn written(steps: Vec<Step>, script: &[Exchange]) -> anyhow::Result<()> {
    with_engine(script, async |socket| write(socket, &difference(steps)).await).await
}

fn node_step() -> Step {
    Step::UpdateNode {
        id: "n".into(),
        name: "host".to_string(),
        spec: NodeSpec::default(),
    }
}

#[tokio::test]
async fn update_retries_only_on_version_conflict_and_rejection_does_not_block() {
    let script = [
        ("GET /nodes/n ", 200, r#"{"Version": {"Index": 1}}"#),
        (
            "POST /nodes/n/update?version=1 ",
            500,
            r#"{"message": "out of sequence"}"#,
        ),
        ("GET /nodes/n ", 200, r#"{"Version": {"Index": 2}}"#),
        (
            "POST /nodes/n/update?version=2 ",
            400,
            r#"{"message": "bad label"}"#,
        ),
        ("GET /nodes/n ", 200, r#"{"Version": {"Index": 2}}"#),
        (
            "GET /services?",
            200,
            r#"[{"ID": "a", "Spec": {"Name": "db2"}}, {"ID": "b", "Spec": {"Name": "db"}}]"#,
        ),
        ("DELETE /services/b ", 200, ""),
    ];
    let steps = vec![node_step(), Step::RemoveService("db".to_string())];
    let error = written(steps, &script).await.unwrap_err().to_string();
    assert_eq!(
        error,
        "Docker has refused these steps:\n  update node host: bad label"
    );
}

#[tokio::test]
async fn a_network_waits_until_its_predecessor_is_gone() {
    let script = [
        ("POST /networks/create ", 409, r#"{"message": "exists"}"#),
        ("POST /networks/create ", 201, "{}"),
    ];
    written(vec![Step::CreateNetwork(Default::default())], &script)
        .await
        .unwrap();
}

#[tokio::test]
async fn lost_engine_aborts_steps() {
    let steps = vec![Step::RemoveNetwork("jobs".to_string()), node_step()];
    let error = written(steps, &[]).await.unwrap_err();
    assert_eq!(error.to_string(), "remove network jobs");
}

#[tokio::test]
async fn only_remaining_steps_run_after_timeout() {
    let script = [
        (
            "GET /services?",
            500,
            r#"{"message": "context deadline exceeded"}"#,
        ),
        ("POST /networks/create ", 201, "{}"),
    ];
    let mut steps = vec![
        Step::CreateNetwork(Default::default()),
        Step::RemoveService("db".to_string()),
    ];
    let compare = || Ok(difference(Vec::from_iter(steps.pop())));
    let work = async |socket: &Path| write_with_retry(socket, compare).await;
    with_engine(&script, work).await.unwrap();
}
