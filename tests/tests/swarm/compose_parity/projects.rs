//! The projects that run under both Compose and Skep.
//!
//! A service without `image` or `command` runs the server of `image.sh`. The files in `/data*` are compared
//! for every container, so a project needs probes only for other things.

use Origin::{Client, Host, Service};

pub struct Project {
    pub name: &'static str,
    /// The Compose file. It begins with `services:`, and indents each service's key by two spaces.
    pub file: &'static str,
    /// The paths and contents of other files in the project's directory.
    pub files: &'static [(&'static str, &'static str)],
    /// Shell commands whose output is compared.
    pub probes: &'static [(Origin<'static>, &'static str)],
    /// The services that crash after the update. Each needs a `restart` key.
    pub crashes: &'static [&'static str],
    /// Whether Skep deploys over SSH.
    pub is_remote: bool,
}

/// Where a probe runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Origin<'a> {
    /// In each container of this service.
    Service(&'a str),
    /// On the node that has the project's directory.
    Host,
    /// Outside of the nodes, once with each node's address in `$NODE`.
    Client,
}

impl Project {
    pub fn services(&self) -> impl Iterator<Item = &'static str> {
        let lines = self.file.lines().skip(1);
        let entries = lines.map_while(|line| line.strip_prefix("  "));
        entries
            .filter(|entry| !entry.starts_with([' ', '#']))
            .filter_map(|entry| Some(entry.split_once(':')?.0))
    }

    pub fn scripts(&self, place: Origin<'_>) -> Vec<&'static str> {
        let probes = self.probes.iter().filter(|probe| probe.0 == place);
        probes.map(|probe| probe.1).collect()
    }
}

const EMPTY: Project = Project {
    name: "",
    file: "",
    files: &[],
    probes: &[],
    crashes: &[],
    is_remote: false,
};

pub const PROJECTS: &[Project] = &[
    Project {
        name: "shared",
        file: "services:
  app: {volumes: [static:/data], restart: always}
  nginx: {volumes: [static:/data:ro, ./n.conf:/data.conf:ro], depends_on: [app]}
  worker: {volumes: [queue:/data], deploy: {replicas: 2}}
volumes: {static: {}, queue: {}}",
        files: &[("n.conf", "listen 80")],
        crashes: &["app"],
        ..EMPTY
    },
    Project {
        name: "backup",
        file: "services:
  backup: {volumes: [db:/data1:ro, uploads:/data2:ro], restart: always}
  db: {volumes: [db:/data], depends_on: [backup], restart: always}
  web: {volumes: [uploads:/data], depends_on: [backup]}
volumes:
  db: {}
  uploads: {driver_opts: {type: none, o: bind, device: /mnt/backup/uploads}}",
        files: &[("uploads/photo", "a cat")],
        crashes: &["backup", "db"],
        ..EMPTY
    },
    Project {
        name: "binds",
        file: "services:
  existing: {volumes: [/mnt/binds/photos:/data], restart: always}
  expanded: {volumes: ['${PWD}/music:/data'], scale: 2}
  missing: {volumes: [/mnt/binds/new:/data, /data/modules]}",
        files: &[("photos/one", "a dog"), ("music/one", "a song")],
        probes: &[(Host, "cd /mnt/binds; grep -r '' photos music new | sort")],
        crashes: &["existing"],
        ..EMPTY
    },
    Project {
        name: "anonymous",
        file: "services:
  declared: {volumes: [/data], restart: always}
  inherited: {image: parity-volume, restart: always, scale: 2}",
        probes: &[(
            Service("declared"),
            "get anonymous-inherited-1 anonymous-inherited-2 anonymous-inherited-3",
        )],
        crashes: &["declared", "inherited"],
        ..EMPTY
    },
    Project {
        name: "health",
        file: "services:
  api:
    environment: {LISTEN: api}
    healthcheck: {test: 'wget -qO- http://api/', interval: 2s, retries: 30}
    restart: always
  client: {depends_on: {api: {condition: service_healthy}}}
  slow:
    environment: {DELAY: 8}
    healthcheck: {test: test -e /dev/shm/www, interval: 2s, retries: 1}
    volumes: [slow:/data]
    restart: always
volumes: {slow: {}}",
        probes: &[(Service("api"), "get api"), (Service("client"), "get api slow")],
        crashes: &["api", "slow"],
        ..EMPTY
    },
    // As in a replica set of MongoDB, the database is healthy only after a script has connected to it.
    Project {
        name: "bootstrap",
        file: "services:
  db: {healthcheck: {test: grep -q init.$$VERSION /data/log, interval: 2s}, volumes: [db:/data]}
  init:
    command: sh -c 'until wget -qO- http://db/; do sleep 1; done; mkdir -p /data/part; record run'
    volumes: [db:/data]
    depends_on: [db]
  app:
    volumes: [{type: volume, source: db, target: /data, volume: {subpath: part}}]
    depends_on: {init: {condition: service_completed_successfully}}
volumes: {db: {}}",
        ..EMPTY
    },
    Project {
        name: "runs",
        file: "services:
  script: {command: record run, volumes: [log:/data]}
  unchanged: {command: record run, volumes: [log:/data], environment: {VERSION: 1}}
  migrate: {command: record run, volumes: [log:/data]}
  app:
    volumes: [log:/data]
    depends_on: {migrate: {condition: service_completed_successfully}}
    restart: on-failure
    stop_signal: SIGHUP
  debug: {profiles: [debug], volumes: [log:/data]}
volumes: {log: {}}",
        crashes: &["app"],
        ..EMPTY
    },
    Project {
        name: "ports",
        file: "services:
  public: {ports: ['8301:80', '8305:5173'], networks: [default, back], restart: always}
  local: {ports: ['127.0.0.1:8302:80'], expose: [80], restart: always}
  internal: {ports: ['8303:80'], networks: [back]}
  host: {network_mode: host, environment: {LISTEN: 127.0.0.1, PORT: 8304}, volumes: [./host:/data]}
networks: {back: {internal: true}}",
        probes: &[
            (Client, "get $NODE:8301 $NODE:8302 $NODE:8303 $NODE:8304"),
            (Host, "get 127.0.0.1:8301 127.0.0.1:8302 127.0.0.1:8303"),
            (Service("public"), "get local internal"),
            (Service("local"), "get public internal"),
            (
                Service("internal"),
                "get public local; ip route | grep -c default",
            ),
            (
                Service("host"),
                "get 127.0.0.1:8301 127.0.0.1:8302 127.0.0.1:8304",
            ),
        ],
        crashes: &["public", "local"],
        ..EMPTY
    },
    Project {
        name: "names",
        file: "services:
  laravel.test: {restart: always}
  a-service-whose-name-is-too-long-together-with-its-project: {ports: ['8311:80']}
  db:
    container_name: the.database
    hostname: postgres
    networks: {default: {aliases: [sql]}}
  client:
    links: ['db:linked']
    extra_hosts: ['fixed:192.0.2.7', 'host.docker.internal:host-gateway']",
        probes: &[
            (Service("client"), "get laravel.test names-laravel.test-1"),
            (
                Service("client"),
                "get a-service-whose-name-is-too-long-together-with-its-project",
            ),
            (Service("client"), "get db the.database sql linked"),
            (Service("client"), "get postgres"),
            (Service("client"), "ping -c1 -W2 db | grep -c 'bytes from'"),
            (Service("client"), "get db.names_default"),
            (
                Service("client"),
                "get client names-client-1 $(hostname) | cut -d' ' -f2",
            ),
            (Service("client"), "get host.docker.internal:8311"),
            (Service("client"), "grep fixed /etc/hosts"),
            (Service("db"), "hostname; get postgres names-client-1"),
        ],
        crashes: &["laravel.test"],
        ..EMPTY
    },
    Project {
        name: "options",
        file: "services:
  limited:
    user: nobody
    group_add: ['44']
    working_dir: /var/www
    init: true
    read_only: true
    cap_drop: [ALL]
    security_opt: [no-new-privileges]
    # runc sometimes raises a soft limit of open files to the hard one.
    ulimits: {nofile: 600, core: {soft: 512000, hard: 614400}}
    sysctls: {net.core.somaxconn: 777}
    tmpfs: [/tmp, '/cache:size=1m,mode=1770']
    shm_size: 8m
    env_file: app.env
    environment: {APP_DOLLAR: '$$1', APP_BRACES: '{{name}}', APP_EMPTY: '', APP_UNSET: null}
    secrets: [token]
    volumes: [home:/data]
    restart: always
  privileged:
    privileged: true
    configs: [{source: inline, target: /data.conf}]
    volumes: [{type: volume, source: empty, target: /data, volume: {nocopy: true}}]
volumes: {home: {}, empty: {}}
secrets: {token: {file: token}}
configs: {inline: {content: text}}",
        files: &[("app.env", "APP_FILE='two words'"), ("token", "secret")],
        probes: &[
            (
                Service("limited"),
                "id; pwd; cat /proc/1/comm; ulimit -n; ulimit -Sc; ulimit -Hc",
            ),
            (
                Service("limited"),
                "grep -E '^(Cap|NoNewPrivs|Seccomp:)' /proc/1/status",
            ),
            (Service("limited"), "env | grep -E '^(APP_|HOME)' | sort"),
            (Service("limited"), "cat /proc/sys/net/core/somaxconn"),
            (
                Service("limited"),
                "grep -E ' /(tmp|cache|dev/shm) ' /proc/mounts | cut -d' ' -f2-4 | sort",
            ),
            (Service("limited"), "stat -c '%n %u %a' /tmp /dev/shm"),
            (Service("limited"), "cat /run/secrets/token"),
            (Service("privileged"), "grep -E '^(Cap|Seccomp:)' /proc/1/status"),
            (Service("privileged"), "grep ' /sys ' /proc/mounts"),
        ],
        crashes: &["limited"],
        ..EMPTY
    },
    Project {
        name: "remote",
        file: "services:
  web:
    volumes: [./site:/data1:ro, ./web.conf:/data.conf:ro]
    deploy: {placement: {constraints: [node.hostname==node2]}}
    restart: always",
        files: &[
            ("site/index.html", "Welcome"),
            ("site/css/main.css", "body {}"),
            ("site/.keep", ""),
            ("web.conf", "listen 80"),
        ],
        crashes: &["web"],
        is_remote: true,
        ..EMPTY
    },
];
