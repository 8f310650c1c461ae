//! The set-ups. Each has the services and mounts that are usual for its kind of application.

use super::service::{Service, service};

/// An exception: these services cannot be told from a renamed database, and wait for the label
/// `skep.volume.shared`. `docs/reference/differences-from-swarm.md` lists all exceptions.
pub const WAITING: [&str; 2] = ["colors1_green", "agents_new"];
/// An exception: the services on this volume run, but `skep status` asks to confirm that they see different files.
pub const SPLIT: &str = "etcd_data";

/// The name of a stack, and its services.
pub type Setup = (&'static str, Vec<Service>);

pub fn all() -> impl Iterator<Item = Setup> {
    [
        applications(),
        database_servers(),
        workers(),
        clusters(),
        one_offs(),
        caches(),
        public_applications(),
        public_clusters(),
        exceptions(),
    ]
    .into_iter()
    .flatten()
}

/// Applications with a database, and with helpers that share their files.
fn applications() -> Vec<Setup> {
    vec![
        ("postgres", vec![service("db", "postgres", "data")]),
        (
            "wordpress",
            vec![
                service("app", "wordpress", "html"),
                service("db", "mariadb", "data"),
            ],
        ),
        (
            "nextcloud",
            vec![
                service("app", "nextcloud", "html"),
                service("cron", "cron", "html").late(),
            ],
        ),
        (
            "php",
            vec![
                service("fpm", "php-fpm", "code"),
                service("web", "nginx", "code:ro"),
            ],
        ),
        (
            "certbot",
            vec![
                service("web", "nginx", "certs:ro empty-webroot:ro").replicas(2),
                service("renew", "certbot", "certs empty-webroot"),
            ],
        ),
        (
            "dump",
            vec![
                service("db", "postgres", "data"),
                service("backup", "restic", "data:ro dumps").late(),
            ],
        ),
        ("grafana", vec![service("app", "grafana", "data").start_first()]),
        (
            "logs",
            vec![
                service("app", "server", "logs"),
                service("shipper", "promtail", "logs:ro positions").global(),
            ],
        ),
    ]
}

/// Set-ups that resemble two database servers on one directory.
fn database_servers() -> Vec<Setup> {
    let postgres = |name, line: &str| service(name, "postgres", "data").runs(line);
    let redis = |name, options: &str| {
        service(name, "redis", "data").runs(&format!("redis-server {options} --dir /v/data"))
    };
    vec![
        (
            "sidecar",
            vec![
                postgres("db", "postgres -D /v/data").start_first(),
                postgres("backup", "pg_basebackup -h postgres -U postgres -D /v/data").late(),
            ],
        ),
        (
            "subdirs",
            vec![
                postgres("one", "postgres -D /v/data/one"),
                postgres("two", "postgres -D /v/data/two").late(),
            ],
        ),
        (
            "sentinel",
            vec![
                redis("primary", ""),
                redis("replica", "--replicaof primary 6379"),
                redis("sentinel", "/etc/sentinel.conf --sentinel"),
                redis("cache", "--save ''").start_first(),
            ],
        ),
        (
            "uploads",
            vec![
                service("app", "app", "data")
                    .runs("server /v/data/dump.rdb")
                    .start_first(),
            ],
        ),
        (
            "labelled",
            vec![redis("blue", ""), redis("green", "").shared().late()],
        ),
    ]
}

/// Services that run one program on one volume.
fn workers() -> Vec<Setup> {
    vec![
        (
            "celery",
            vec![
                service("web", "django", "media"),
                service("worker", "celery", "media").replicas(2).late(),
            ],
        ),
        (
            "queues",
            vec![
                service("mail", "sidekiq", "uploads").env("QUEUE=mail"),
                service("video", "sidekiq", "uploads").env("QUEUE=video").late(),
            ],
        ),
        (
            "twins",
            vec![
                service("one", "worker", "spool"),
                service("two", "worker", "spool"),
            ],
        ),
        (
            "runners",
            vec![
                service("one", "runner", "cache").config("first"),
                service("two", "runner", "cache").config("second").late(),
            ],
        ),
        (
            "colors2",
            vec![
                service("blue", "app", "uploads").replicas(2),
                service("green", "app", "uploads").replicas(2).late(),
            ],
        ),
        (
            "colors3",
            vec![
                service("blue", "app", "uploads").replicas(3),
                service("green", "app", "uploads").replicas(3).late(),
            ],
        ),
    ]
}

/// Members of a cluster, each with its own data.
fn clusters() -> Vec<Setup> {
    vec![
        (
            "minio",
            vec![
                service("one", "minio", "data1").on_node(1),
                service("two", "minio", "data2").on_node(2),
            ],
        ),
        ("kafka", vec![service("broker", "kafka", "slot").replicas(2)]),
        (
            "consul",
            vec![service("server", "consul", "data").replicas(2).one_per_node()],
        ),
    ]
}

/// Services that do their work and exit.
fn one_offs() -> Vec<Setup> {
    vec![
        (
            "chown",
            vec![
                service("init", "chown", "data").one_off("none"),
                service("app", "server", "data"),
            ],
        ),
        (
            "assets",
            vec![
                service("collect", "collectstatic", "static").one_off("on-failure"),
                service("web", "nginx", "static:ro"),
            ],
        ),
        (
            "imports",
            vec![
                service("first", "import", "data").one_off("none"),
                service("second", "import", "data").one_off("none").late(),
            ],
        ),
    ]
}

/// Volumes that hold nothing of value, or nothing at all.
fn caches() -> Vec<Setup> {
    vec![
        ("proxy", vec![service("cache", "nginx", "cache").replicas(2)]),
        ("redis", vec![service("cache", "redis", "empty")]),
        (
            "paperless",
            vec![service("app", "paperless", "data empty-consume empty-export")],
        ),
        ("plugins", vec![service("app", "server", "empty:ro")]),
        ("uwsgi", vec![service("app", "uwsgi", "socket")]),
    ]
}

/// Applications from public files on GitHub, without the services and volumes that repeat a shape.
fn public_applications() -> Vec<Setup> {
    vec![
        // frappe/frappe_docker, pwd.yml: an init service and a server share two volumes.
        (
            "erpnext",
            vec![
                service("configurator", "configure", "sites logs").one_off("none"),
                service("backend", "gunicorn", "sites logs"),
            ],
        ),
        // mailcow/mailcow-dockerized, docker-compose.yml: one service needs the volumes of two others.
        // An exception: without the constraints, it waits for `skep volume move` if those two start on different nodes.
        (
            "mailcow",
            vec![
                service("mysql", "mariadb", "data socket").on_node(1),
                service("rspamd", "rspamd", "rspamd").on_node(1),
                service("php", "php-fpm", "rspamd socket").on_node(1),
            ],
        ),
        // nextcloud/docker, .examples/docker-compose/with-nginx-proxy/postgres/fpm/compose.yaml: the proxy
        // reads one volume of its companion, and writes to another.
        (
            "acme",
            vec![
                service("proxy", "nginx-proxy", "certs:ro html"),
                service("companion", "acme-companion", "certs acme html"),
            ],
        ),
    ]
}

/// Clusters from public files on GitHub, shortened in the same way.
fn public_clusters() -> Vec<Setup> {
    vec![
        // getsentry/self-hosted, docker-compose.yml: two databases share a volume that stays empty.
        (
            "sentry",
            vec![
                service("zookeeper", "zookeeper", "zookeeper empty-secrets"),
                service("kafka", "kafka", "kafka empty-secrets"),
            ],
        ),
        // elastic/elasticsearch, docs/reference/setup/install/docker/docker-compose.yml: members with their
        // own data share the certificates that an init service writes.
        (
            "elastic",
            vec![
                service("setup", "certutil", "certs").one_off("none"),
                service("es01", "elasticsearch", "certs data1").env("NODE=es01"),
                service("es02", "elasticsearch", "certs data2").env("NODE=es02"),
            ],
        ),
        // big-data-europe/docker-hadoop, docker-compose-v3.yml: a global service stores data on every node.
        (
            "hadoop",
            vec![
                service("namenode", "namenode", "names").on_node(1),
                service("datanode", "datanode", "blocks").global(),
            ],
        ),
    ]
}

/// The set-ups of [`WAITING`] and [`SPLIT`].
fn exceptions() -> Vec<Setup> {
    vec![
        (
            "colors1",
            vec![
                service("blue", "app", "uploads"),
                service("green", "app", "uploads").late(),
            ],
        ),
        (
            "agents",
            vec![
                service("old", "agent", "state").global(),
                service("new", "agent", "state").global().late(),
            ],
        ),
        (
            "etcd",
            vec![
                service("one", "etcd", "data").on_node(1),
                service("two", "etcd", "data").on_node(2),
            ],
        ),
    ]
}
