//! Tests the watchdog's loops with a paused clock, a scripted witness, and a plain file as the freezer.

use std::net::IpAddr;
use std::{fs, io};

use skep_model::SECOND;
use tempfile::TempDir;

use super::*;
use crate::leases::core::witness::Witness;
use crate::leases::watchdog_files::LeaseConfig;
use crate::test_timeline::Timeline;

/// The witness is unreachable from second 10 to second 100. Docker hangs from second 10 on.
struct Scripted {
    log: Timeline,
    dir: TempDir,
    key: String,
    response: RefCell<Option<Vec<u8>>>,
    /// If set, Docker never hangs, and a user pauses the container at this second.
    paused_at: Option<u64>,
}

impl Scripted {
    fn new() -> Scripted {
        let mut lease = LeaseConfig::default();
        lease.assignment.terms.after = 60 * SECOND;
        lease
            .assignment
            .witnesses
            .insert("witness".into(), "127.0.0.1".into());
        let host = Scripted {
            log: Timeline::new(),
            dir: tempfile::tempdir().unwrap(),
            key: key_for(&lease.assignment.terms, &"witness".into()),
            response: RefCell::default(),
            paused_at: None,
        };
        let mut config = WatchdogConfig::for_current_version(Path::new(""));
        config
            .leases
            .insert(lease.assignment.terms.id.to_string().into(), lease);
        host.files().write_config(&config).unwrap();
        fs::write(host.freezer(), "0").unwrap();
        host
    }

    fn files(&self) -> Files {
        Files::new(self.dir.path(), self.dir.path())
    }

    fn freezer(&self) -> PathBuf {
        self.dir.path().join("cgroup.freeze")
    }

    async fn is_frozen_at(&self, second: u64) -> bool {
        self.log.at(second).await;
        fs::read(self.freezer()).unwrap() == b"1"
    }

    async fn play(&self, script: impl Future<Output = ()>) -> String {
        self.log
            .run(async { run_on(self, self.files()).await.unwrap() }, script)
            .await
    }
}

impl Host for Scripted {
    fn now(&self) -> anyhow::Result<Duration> {
        Ok(self.log.elapsed())
    }

    fn send(&self, packet: &[u8], _: IpAddr) {
        if self.log.fail_during(10..100).is_ok() {
            let request = Message::open(packet, |_| Some(self.key.clone())).unwrap();
            let response =
                Witness::new("witness".into(), Epochs::new()).handle_request(request, Duration::ZERO);
            self.response
                .replace(response.map(|response| response.seal(&self.key)));
        }
    }

    async fn receive(&self, mut packet: &mut [u8]) -> io::Result<usize> {
        match self.response.take() {
            Some(response) => packet.write(&response),
            None => std::future::pending().await,
        }
    }

    async fn find_freezer_files(&self, _: &LeaseConfig) -> anyhow::Result<Vec<PathBuf>> {
        let second = self.log.elapsed().as_secs();
        match self.paused_at {
            Some(paused_at) if second >= paused_at => Ok(Vec::new()),
            None if second >= 10 => std::future::pending().await,
            _ => Ok(vec![self.freezer()]),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn tasks_stay_frozen_from_the_expiry_until_a_renewal_although_docker_hangs() {
    let host = Scripted::new();
    let script = async {
        assert!(!host.is_frozen_at(58).await);
        assert!(!host.files().state().unwrap().expiring.is_empty());
        assert!(host.is_frozen_at(60).await);
        // The end of a backup thaws the container.
        fs::write(host.freezer(), "0").unwrap();
        assert!(host.is_frozen_at(61).await);
        assert!(!host.is_frozen_at(101).await);
    };
    assert_eq!(host.play(script).await, "");
}

#[tokio::test(start_paused = true)]
async fn a_restarted_watchdog_freezes_at_once_and_thaws_when_the_lease_is_removed() {
    let host = Scripted::new();
    host.play(async { assert!(!host.is_frozen_at(20).await) }).await;
    let script = async {
        assert!(host.is_frozen_at(21).await);
        host.files().write_config(&WatchdogConfig::default()).unwrap();
        host.log.at(30).await;
    };
    assert_eq!(host.play(script).await, "21 exit");
    assert!(!host.is_frozen_at(30).await);
}

#[tokio::test(start_paused = true)]
async fn a_failed_thaw_is_retried_before_the_watchdog_exits() {
    let host = Scripted::new();
    let script = async {
        assert!(host.is_frozen_at(60).await);
        // A directory cannot be opened for writing.
        fs::remove_file(host.freezer()).unwrap();
        fs::create_dir(host.freezer()).unwrap();
        host.files().write_config(&WatchdogConfig::default()).unwrap();
        host.log.at(62).await;
        fs::remove_dir(host.freezer()).unwrap();
        fs::write(host.freezer(), "1").unwrap();
        host.log.at(70).await;
    };
    assert_eq!(host.play(script).await, "62 exit");
    assert!(!host.is_frozen_at(70).await);
}

#[tokio::test(start_paused = true)]
async fn a_fenced_container_stays_frozen_when_a_user_pauses_it() {
    let mut host = Scripted::new();
    host.paused_at = Some(65);
    let script = async {
        assert!(host.is_frozen_at(64).await);
        assert!(host.is_frozen_at(70).await);
    };
    assert_eq!(host.play(script).await, "");
}
