//! Tests the S3 backend, also against SeaweedFS, which verifies signatures.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use axum::Router;
use axum::http::{HeaderMap, Uri};
use serde_json::json;
use skep_sim::free_address;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;

use super::*;

#[test]
fn a_location_names_a_bucket_and_a_prefix() {
    let ranges = |bucket: &str, prefix: &str| Some((bucket.to_string(), prefix.to_string()));
    assert_eq!(
        (parse_location("s3://b"), parse_location("s3://b/x/y")),
        (ranges("b", ""), ranges("b", "x/y/"))
    );
    for wrong in [
        "s3://",
        "s3://b//x",
        "s3://b/../c",
        "s3://b/a b",
        "s3://key:secret@b",
        "b/x",
    ] {
        assert_eq!(parse_location(wrong), None, "{wrong}");
    }
}

/// A list that lacks files would make their data look unused.
#[test]
fn incomplete_listing_is_rejected() {
    let list = |end: &str| {
        parse_page(&format!(
            "<ListBucketResult><Contents><Key>p/data/ab</Key><Size>7</Size></Contents>{end}"
        ))
    };
    let files = || vec![("ab".to_string(), 7)];
    assert_eq!(
        list("<IsTruncated>false</IsTruncated></ListBucketResult>"),
        Some((files(), None))
    );
    let more = "<IsTruncated>true</IsTruncated><NextContinuationToken>a&amp;b</NextContinuationToken></ListBucketResult>";
    assert_eq!(list(more), Some((files(), Some("a&b".to_string()))));
    assert_eq!(list("<IsTruncated>true</IsTruncated></ListBucketResult>"), None);
    assert_eq!(list("<IsTruncated>false</IsTruncated>"), None);
    assert_eq!(parse_page("<html>Welcome</html>"), None);
}

fn item(endpoint: &str) -> RepositoryAssignment {
    RepositoryAssignment {
        location: "s3://swarm/a/b".to_string(),
        endpoint: endpoint.to_string(),
        region: "us-east-1".to_string(),
        key_id: "admin".to_string(),
        secret_key: "se/cr+et".to_string(),
        ..RepositoryAssignment::default()
    }
}

/// Stands in for the metadata service and for S3. Returns the query of an S3 request as the file's content.
async fn fake_aws(uri: Uri, headers: HeaderMap) -> String {
    let has_session = headers
        .get("x-aws-ec2-metadata-token")
        .is_some_and(|token| token == "session");
    match uri
        .path()
        .strip_prefix("/latest/meta-data/iam/security-credentials/")
    {
        Some("") if has_session => "backup".to_string(),
        Some("backup") if has_session => {
            json!({"AccessKeyId": "role", "SecretAccessKey": "secret", "Token": "of/role"}).to_string()
        }
        _ if uri.path() == "/latest/api/token" => "session".to_string(),
        _ => uri.query().unwrap_or_default().to_string(),
    }
}

#[test]
fn requests_carry_the_session_token_of_the_key_or_of_the_instance_role() {
    let runtime = Runtime::new().unwrap();
    let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    runtime.spawn(axum::serve(listener, Router::new().fallback(fake_aws)).into_future());
    let query = |s3: &S3| String::from_utf8(s3.read("config", None).unwrap().unwrap()).unwrap();

    let mut item = item(&endpoint);
    item.session_token = "of/key".to_string();
    let mut s3 = S3::new(&item, runtime.handle().clone()).unwrap();
    assert!(query(&s3).contains("X-Amz-Security-Token=of%2Fkey&"));

    s3.credentials = Provider::InstanceRole {
        endpoint,
        cache: Default::default(),
    };
    assert!(query(&s3).contains("X-Amz-Credential=role%2F"));
    assert!(query(&s3).contains("X-Amz-Security-Token=of%2Frole&"));
}

#[test]
fn a_request_that_the_server_has_timed_out_is_repeated() {
    let runtime = Runtime::new().unwrap();
    let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
    let s3 = S3::new(
        &item(&format!("http://{}", listener.local_addr().unwrap())),
        runtime.handle().clone(),
    );
    let responses = [
        (400, "RequestTimeout"),
        (200, ""),
        (400, "InvalidRequest"),
        (200, ""),
    ];
    let count = std::sync::Arc::new(std::sync::atomic::AtomicUsize::new(0));
    let respond = move || {
        let (status, code) = responses[count.fetch_add(1, Ordering::Relaxed)];
        let status = StatusCode::from_u16(status).unwrap();
        std::future::ready((status, format!("<Error><Code>{code}</Code></Error>")))
    };
    runtime.spawn(axum::serve(listener, Router::new().fallback(respond)).into_future());
    let s3 = s3.unwrap();
    s3.write("a", vec![1]).unwrap();
    assert!(s3.has_responded.load(Ordering::Relaxed));
    assert!(
        s3.write("a", vec![1])
            .unwrap_err()
            .to_string()
            .contains("InvalidRequest")
    );
}

#[test]
fn only_an_outage_is_retried_for_long() {
    assert_eq!(retry_delays(|| false).sum::<Duration>(), Duration::from_secs(10));
    assert_eq!(retry_delays(|| true).nth(100), Some(OUTAGE_RETRY_DELAY));
}

/// A SeaweedFS process, which is killed on drop.
struct Server {
    process: Child,
    endpoint: String,
}

impl Server {
    fn start(dir: &Path) -> Server {
        let keys = json!([{"accessKey": "admin", "secretKey": item("").secret_key}]);
        let config = json!({"identities": [{"name": "admin", "credentials": keys, "actions": ["Admin"]}]});
        fs::write(dir.join("s3.json"), config.to_string()).unwrap();
        // The depth of a test program in the target directory depends on cargo's version.
        let program = std::env::current_exe().unwrap();
        let mut candidates = program.ancestors().map(|dir| dir.join("seaweedfs/bin/weed"));
        let installed = candidates.find(|path| path.exists()).unwrap_or("weed".into());
        let mut command = Command::new(std::env::var_os("SKEP_WEED").map_or(installed, PathBuf::from));
        command.args([
            "mini",
            "-dir=.",
            "-ip=127.0.0.1",
            "-ip.bind=127.0.0.1",
            "-s3.config=s3.json",
        ]);
        command.args(["-webdav=false", "-admin.ui=false", "-s3.port.iceberg=0"]);
        for part in ["master", "volume", "filer", "admin"] {
            command.arg(format!("-{part}.port={}", free_address().port()));
            command.arg(format!("-{part}.port.grpc={}", free_address().port()));
        }
        let address = free_address();
        command.arg(format!("-s3.port={}", address.port()));
        command.arg(format!("-s3.port.grpc={}", free_address().port()));
        let log = File::create(dir.join("log")).unwrap();
        command
            .current_dir(dir)
            .stdout(log.try_clone().unwrap())
            .stderr(log);
        Server {
            process: command
                .spawn()
                .expect("install micromamba and run `cargo xtask setup`, or set SKEP_WEED"),
            endpoint: format!("http://{address}"),
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
    }
}

#[test]
#[ignore = "needs SeaweedFS"]
fn a_real_server_stores_files_and_refuses_wrong_keys() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(dir.path());
    let runtime = Runtime::new().unwrap();
    let connect = |change: fn(&mut RepositoryAssignment)| {
        let mut item = item(&server.endpoint);
        change(&mut item);
        S3::new(&item, runtime.handle().clone()).unwrap()
    };
    let s3 = connect(|_| {});
    let create_bucket = Request {
        url: s3.bucket.base_url().clone(),
        ..s3.request(Method::Put, "")
    };
    // Each call retries for 10 s while the server starts.
    let is_created = (0..12).any(|_| {
        s3.send_with_retry(&create_bucket)
            .is_ok_and(|(status, _)| status.is_success())
    });
    assert!(
        is_created,
        "{}",
        fs::read_to_string(dir.path().join("log")).unwrap()
    );

    let content: Vec<u8> = (0..=250).cycle().take(1 << 20).collect();
    assert_eq!(s3.read("config", None), Ok(None));
    s3.write("config", content.clone()).unwrap();
    assert_eq!(
        s3.read("config", Some(300..310)).unwrap().unwrap(),
        content[300..310]
    );
    assert!(s3.read("config", None).unwrap().unwrap() == content);
    assert_eq!(s3.may_remove(), Ok(true));
    s3.remove("config").unwrap();
    assert_eq!(s3.read("config", None), Ok(None));

    // One response lists at most 1,000 files.
    let files = Vec::from_iter((0..1001).map(|number| (format!("{number:04}"), 1)));
    assert_eq!(s3.list("data"), Ok(Vec::new()));
    for (name, _) in &files {
        s3.write(&format!("data/{}/{name}", &name[..2]), vec![7]).unwrap();
    }
    assert_eq!(s3.list("data"), Ok(files));

    for (s3, reason) in [
        (
            connect(|item| item.secret_key.push('x')),
            "the secret key is wrong",
        ),
        (
            connect(|item| item.key_id.push('x')),
            "does not know the key's id",
        ),
        (
            connect(|item| item.location = "s3://other".to_string()),
            "the bucket does not exist",
        ),
    ] {
        let error = s3.read("config", None).unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    }
}
