//! Finds problems with a host's Docker Engine. The Engine may be missing, unsupported, in Swarm mode or unable
//! to start. Other checks cover its socket, its storage driver, `live-restore` and support for memory limits.

use skep_docker::core::engine_version;
use skep_docker::engine::EngineInfo;
use skep_docker::socket::listen_addresses::{
    ListenConfig, TAKE_SOCKET, TCP_BYPASS_REMEDY, tcp_bypass_warning,
};
use skep_model::api::advice::Advice;
use skep_model::api::finding::{Finding, FindingId};

const INSTALL_COMMAND: &str = "apt install docker.io";

/// The state of Docker's systemd unit, which explains why the Engine does not respond.
#[derive(Debug, Default)]
pub struct UnitStatus {
    pub is_installed: bool,
    /// Whether systemd gave up starting the unit, or keeps restarting it.
    pub has_failed: bool,
    /// What dockerd logged last.
    pub last_log_line: Option<String>,
}

/// The finding for an Engine that did not respond. `error` is the request's error.
pub fn unresponsive(error: &str, unit: &UnitStatus) -> Finding {
    let text = format!("the Docker Engine does not respond: {error}");
    if !unit.is_installed {
        let advice = Advice::new("install the Docker Engine, for example", INSTALL_COMMAND);
        return Finding::error(FindingId::Docker, text, advice);
    }
    if !unit.has_failed {
        return Finding::error(FindingId::Docker, text, Advice::run("systemctl start docker"));
    }
    let (text, cause) = match &unit.last_log_line {
        Some(line) => (format!("the Docker Engine does not start: {line}"), "that"),
        None => (text, "the error in journalctl -u docker"),
    };
    let restart = "systemctl reset-failed docker && systemctl start docker";
    Finding::error(
        FindingId::Docker,
        text,
        Advice::new(format!("fix {cause} first"), restart),
    )
}

/// Checks that docker commands reach Skep. `is_pre_install` is true if Skep is not installed yet, or if the
/// host is not in a swarm yet.
pub fn check_socket(listening: &ListenConfig, is_pre_install: bool) -> Vec<Finding> {
    let mut found = Vec::new();
    if is_pre_install && let Some((text, remedy)) = &listening.blocker {
        found.push(Finding::error(FindingId::DockerSocket, text, remedy.clone()));
    }
    if !listening.tcp.is_empty() {
        let text = tcp_bypass_warning(&listening.tcp);
        found.push(Finding::warning(FindingId::DockerTcp, text, TCP_BYPASS_REMEDY));
    }
    found
}

/// The finding of a host outside a swarm whose plain docker commands go to the Engine.
pub fn socket_not_taken() -> Finding {
    Finding::warning(
        FindingId::DockerSocket,
        "docker commands do not reach Skep yet, and would create a swarm of Docker's own",
        Advice::new(
            "give Skep the socket. That restarts Docker, and before Docker 26 also its containers",
            TAKE_SOCKET,
        ),
    )
}

/// Warns about `live-restore` on an Engine that is too old for it. `skep status` omits this, and reports the damage
/// if it occurs.
pub fn check_old_live_restore(info: &EngineInfo) -> Option<Finding> {
    let version = &info.description.engine_version;
    (info.live_restore && !engine_version::has_reliable_live_restore(version)).then(|| {
        Finding::warning(
            FindingId::DockerLiveRestore,
            format!("live-restore is on, so a restart of Docker {version} can end the health checks of all containers"),
            Advice::new(
                "upgrade to Docker 26 or later. Or set \"live-restore\": false in /etc/docker/daemon.json, and reload it",
                "systemctl reload docker",
            ),
        )
    })
}

/// Checks the Engine's version and settings. `is_pre_install` is true if Skep is not installed yet.
pub fn check(info: &EngineInfo, is_pre_install: bool) -> Vec<Finding> {
    let mut found = Vec::new();
    if let Err(unsupported) = engine_version::check(&info.description.engine_version) {
        let text = unsupported.to_string();
        found.push(Finding::error(
            FindingId::DockerVersion,
            text,
            engine_version::REMEDY,
        ));
    }
    if info.swarm_active {
        found.push(Finding::error(
            FindingId::DockerSwarm,
            "the Docker Engine is in Swarm mode, which Skep replaces",
            Advice::new(
                "do not leave this swarm: on the last manager, docker swarm leave deletes all services, \
                 configs and secrets. See how to move it",
                "skep migrate plan",
            ),
        ));
    } else if !info.live_restore
        && !is_pre_install
        && engine_version::has_reliable_live_restore(&info.description.engine_version)
    {
        found.push(Finding::warning(
            FindingId::DockerLiveRestore,
            "Docker's live-restore is off: a restart of Docker stops the containers of this node",
            Advice::new(
                "add \"live-restore\": true to the settings in /etc/docker/daemon.json, and reload them",
                "systemctl reload docker",
            ),
        ));
    }
    // `native` is the counterpart of `vfs` in the containerd image store.
    if ["vfs", "native", "devicemapper"].contains(&info.storage_driver.as_str()) {
        found.push(Finding::warning(
            FindingId::DockerStorage,
            format!("Docker's storage driver is {}, which copies files for each container: starts are slow and take much disk space", info.storage_driver),
            "remove \"storage-driver\" from /etc/docker/daemon.json, restart Docker, and pull the images again",
        ));
    }
    if !info.limits_memory {
        found.push(Finding::warning(
            FindingId::DockerMemory,
            "memory limits of services have no effect: the kernel has no control group for memory",
            "add cgroup_enable=memory to the kernel's command line, and reboot",
        ));
    }
    found
}

#[cfg(test)]
mod tests {
    use skep_model::NodeDescription;

    use super::*;

    fn info(version: &str) -> EngineInfo {
        EngineInfo {
            swarm_active: false,
            live_restore: true,
            storage_driver: "overlay2".to_string(),
            data_root: "/var/lib/docker".into(),
            limits_memory: true,
            uses_nftables: false,
            description: NodeDescription {
                engine_version: version.to_string(),
                ..NodeDescription::default()
            },
        }
    }

    #[test]
    fn an_old_or_crashing_engine_is_refused() {
        let ids = |version| {
            check(&info(version), false)
                .into_iter()
                .map(|f| f.id.to_string())
                .collect::<Vec<_>>()
        };
        assert_eq!(ids("19.03.15"), ["docker-version"]);
        assert_eq!(ids("29.0.2"), ["docker-version"]);
        for supported in ["20.10.24+dfsg1", "29.1.2", "library-import"] {
            assert!(ids(supported).is_empty(), "{supported}");
        }
    }

    #[test]
    fn live_restore_should_be_on_only_from_26() {
        for (version, is_reliable) in [
            ("20.10.24", false),
            ("25.0.5", false),
            ("26.1.5", true),
            ("29.1.0", true),
        ] {
            for live_restore in [false, true] {
                let info = EngineInfo {
                    live_restore,
                    ..info(version)
                };
                assert_eq!(
                    check(&info, false).is_empty(),
                    live_restore || !is_reliable,
                    "{info:?}"
                );
                assert_eq!(
                    check_old_live_restore(&info).is_some(),
                    live_restore && !is_reliable,
                    "{info:?}"
                );
            }
        }
    }

    #[test]
    fn unresponsive_engine_gets_matching_remedy() {
        let remedy = |unit: &UnitStatus| unresponsive("connection refused", unit);
        assert_eq!(remedy(&UnitStatus::default()).advice.command, INSTALL_COMMAND);
        let stopped = UnitStatus {
            is_installed: true,
            ..UnitStatus::default()
        };
        assert_eq!(remedy(&stopped).advice.command, "systemctl start docker");
        let refuses = UnitStatus {
            is_installed: true,
            has_failed: true,
            last_log_line: Some(
                "unable to configure the Docker daemon with file /etc/docker/daemon.json: EOF".to_string(),
            ),
        };
        let found = remedy(&refuses);
        assert!(
            found.text.ends_with("daemon.json: EOF") && found.advice.command.contains("reset-failed"),
            "{found:?}"
        );
    }

    #[test]
    fn warns_that_tcp_clients_bypass_swarm() {
        let listening = ListenConfig {
            tcp: vec!["tcp://0.0.0.0:2375".to_string()],
            ..ListenConfig::default()
        };
        let found = check_socket(&listening, false);
        assert!(
            found[0].text.contains("tcp://0.0.0.0:2375") && found[0].advice.explanation.contains("ssh://")
        );
        assert!(check_socket(&ListenConfig::default(), true).is_empty());
    }

    #[test]
    fn reports_missing_memory_cgroup() {
        let without = EngineInfo {
            limits_memory: false,
            ..info("28.0.1")
        };
        let found = check(&without, false);
        assert!(
            found.len() == 1 && found[0].id == FindingId::DockerMemory,
            "{found:?}"
        );
    }
}
