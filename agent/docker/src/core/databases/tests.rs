//! Each case is a container's command, as a shell would split it.

use super::*;
use crate::core::shell_script::Variables;

/// Has the structure of the entrypoints of the official images.
const ENTRYPOINT: &str = r#"#!/bin/bash
first_start() {
    cat >&2 <<-'EOF'
        mongod isn't started here.
    EOF
}
if [ "${1:0:1}" = '-' ]; then
    set -- SERVER "$@"
fi
if [ "$1" = 'SERVER' ] && [ "$(id -u)" = '0' ]; then
    exec gosu database "$BASH_SOURCE" "$@"
fi
exec "$@"
"#;

const FILES: [(&str, &str); 16] = [
    ("/start", "#!/usr/bin/env bash\nexec redis-server\n"),
    ("/tool", "#!/usr/bin/python3\npostgres = 1\n"),
    ("/etc/main.conf", "save \"\"\ninclude /etc/redis.conf\n"),
    (
        "/roles.sh",
        "case \"$1\" in\n redis) exec redis-server;;\n web|api) exec httpd;;\nesac\nexec \"$@\"\n",
    ),
    (
        "/etc/redis.conf",
        "# dir /old\r\ndir \"/data/main\"\r\nsave \"\"\r\nappendonly yes\r\n",
    ),
    ("/etc/cache.conf", "save 60 1\nsave ''\n"),
    ("/etc/replica.conf", "replicaof primary 6379"),
    (
        "/etc/pg/postgresql.conf",
        "data_directory = '/pg/main'\t# the data\n",
    ),
    ("/etc/my.cnf", "[mysqld]\ndatadir=/my\n"),
    ("/etc/mongod.yml", "storage:\n  dbPath: /mongo\n"),
    (
        "/start.sh",
        "cd /srv\nexec docker-entrypoint.sh redis-server \"$@\"\n",
    ),
    ("/wrap.sh", "chown -R redis /data\nexec \"$@\"\n"),
    (
        "/backup.sh",
        "case $1 in\n mysqld|postgres) pg_dump -U postgres -h \"$1\";;\nesac\n",
    ),
    (
        "/run",
        "pg_ctl -w -D /pg start\nredis-server --appendonly yes &\nwait\n",
    ),
    ("/loop.sh", "/loop.sh; /loop.sh; /loop.sh; /loop.sh"),
    (
        "/entrypoint.sh",
        "D=/stack\nCMD=/opt/bin/redis-server\n${CMD} ${CONF} --dir ${D} ${ARGS}",
    ),
];

/// `server` is the image's own program.
fn found(server: &str, line: &str) -> String {
    let variables = Variables::from_iter([
        ("PATH", "/sbin:/usr/local/bin"),
        ("PGDATA", "/pgdata"),
        ("HOSTNAME", "h1"),
    ]);
    let command = shell_script::commands(line, &[], &variables, &mut { BUDGET }).remove(0);
    let entrypoint = ENTRYPOINT.replace("SERVER", server);
    let mut image = BTreeMap::from(FILES);
    image.insert("/usr/local/bin/docker-entrypoint.sh", &entrypoint);
    let mut files = Files::new();
    let found = loop {
        match recognize(&command, "/data", &files) {
            Ok(found) => break found,
            Err(Unread(path)) => {
                let text = image.get(path.to_str().unwrap()).map(ToString::to_string);
                assert!(files.insert(path, text).is_none());
            }
        }
    };
    let describe =
        |one: &DataDirectory| format!("{} {} {}", one.server, one.path.display(), one.files.join(" "));
    Vec::from_iter(found.iter().map(|one| describe(one).trim().to_string())).join(", ")
}

#[track_caller]
fn check(server: &str, cases: &[(&str, &str)]) {
    for (line, expected) in cases {
        assert_eq!(found(server, line), *expected, "{line}");
    }
}

#[test]
fn recognizes_postgresql() {
    check(
        "postgres",
        &[
            ("docker-entrypoint.sh postgres", "PostgreSQL /pgdata"),
            (
                "docker-entrypoint.sh -c max_connections=200",
                "PostgreSQL /pgdata",
            ),
            (
                "bash /usr/local/bin/docker-entrypoint.sh postgres",
                "PostgreSQL /pgdata",
            ),
            ("/usr/lib/postgresql/17/bin/postgres -D/a/./b/", "PostgreSQL /a/b"),
            ("postgres -D /etc/pg", "PostgreSQL /pg/main"),
            (
                "postgres -c config_file=/etc/pg/postgresql.conf",
                "PostgreSQL /pg/main",
            ),
            ("postgres --data-directory=/a", "PostgreSQL /a"),
            ("tini -g -- gosu postgres env PGDATA=/a postgres", "PostgreSQL /a"),
            ("su postgres -c 'pg_ctl --pgdata /a start'", "PostgreSQL /a"),
            (
                "bash -euo pipefail -c 'export PGDATA=$PGDATA/$HOSTNAME; exec postgres'",
                "PostgreSQL /pgdata/h1",
            ),
            (
                "sh /run",
                "PostgreSQL /pg, Redis /data dump.rdb appendonlydir/appendonly.aof",
            ),
            (
                "/opt/bitnami/scripts/postgresql/entrypoint.sh /opt/bitnami/scripts/postgresql/run.sh",
                "PostgreSQL /bitnami/postgresql/data",
            ),
        ],
    );
}

#[test]
fn recognizes_redis_and_valkey() {
    let aof = "appendonlydir/appendonly.aof";
    check(
        "redis-server",
        &[
            ("docker-entrypoint.sh redis-server", "Redis /data dump.rdb"),
            (
                "docker-entrypoint.sh --save '' --appendonly yes",
                &format!("Redis /data {aof}"),
            ),
            (
                "docker-entrypoint.sh /etc/redis.conf",
                &format!("Redis /data/main {aof}"),
            ),
            (
                "valkey-server /etc/cache.conf --save 60 1 --dir a/../b",
                "Redis /data/b dump.rdb",
            ),
            (
                "redis-server --dbfilename two.rdb --replicaof no one",
                "Redis /data two.rdb",
            ),
            (
                r#"sh -c 'redis-server --requirepass "$(cat /run/secrets/a)"'"#,
                "Redis /data dump.rdb",
            ),
            ("/start", "Redis /data dump.rdb"),
            (
                "sh -c 'cp /etc/redis.conf /tmp/conf; echo requirepass a >>/tmp/conf; redis-server /tmp/conf'",
                &format!("Redis /data/main {aof}"),
            ),
            ("sh -c 'cp /etc/cache.conf /tmp/conf; redis-server /tmp/conf'", ""),
            (
                r#"sh -c 'RUN="redis-server --dir /a"; eval exec $RUN'"#,
                "Redis /a dump.rdb",
            ),
            ("sh -c 'exec $(which redis-server) --dir /a'", "Redis /a dump.rdb"),
            ("sh -c 'echo $(command -v redis-server)'", ""),
            (
                "sh -c 'cat /a | xargs -0 redis-server --requirepass'",
                "Redis /data dump.rdb",
            ),
            ("/roles.sh redis", "Redis /data dump.rdb"),
            ("redis-server /etc/main.conf", &format!("Redis /data/main {aof}")),
            (
                "sh -c 'exec redis-server ${PRIMARY:+--replicaof $PRIMARY 1}'",
                "Redis /data dump.rdb",
            ),
            (
                r#"env ROLE=primary sh -c 'if [ "$ROLE" = replica ]; then redis-server --replicaof a 1; else redis-server; fi'"#,
                "Redis /data dump.rdb",
            ),
            (
                "sh -c 'echo dir /srv >/tmp/conf; redis-server /tmp/conf'",
                "Redis /srv dump.rdb",
            ),
            (
                "sh -c 'redis-server --dbfilename $(hostname).rdb'",
                "Redis /data h1.rdb",
            ),
            ("/start.sh --port 1", "Redis /srv dump.rdb"),
            (
                "/wrap.sh setpriv --reuid redis -- redis-server",
                "Redis /data dump.rdb",
            ),
            ("/entrypoint.sh", "Redis /stack dump.rdb"),
            (
                "/opt/bitnami/scripts/valkey/run.sh",
                &format!("Redis /bitnami/valkey/data {aof}"),
            ),
        ],
    );
}

#[test]
fn recognizes_mysql_and_mongodb() {
    check(
        "mariadbd",
        &[
            (
                "docker-entrypoint.sh --character-set-server=utf8mb4",
                "MySQL /var/lib/mysql",
            ),
            ("docker-entrypoint.sh mysqld --datadir=/a", "MySQL /a"),
            ("mysqld_safe --defaults-file=/etc/my.cnf", "MySQL /my"),
            (
                "numactl --interleave=all mongod --replSet rs0",
                "MongoDB /data/db",
            ),
            ("mongod -f /etc/mongod.yml", "MongoDB /mongo"),
            ("mongod --config /etc/mongod.yml --dbpath /a", "MongoDB /a"),
        ],
    );
}

#[test]
fn other_programs_are_no_servers() {
    for line in [
        "docker-entrypoint.sh pg_dump -U postgres -h postgres",
        "docker-entrypoint.sh sh -c 'while true; do pg_basebackup -h postgres -D /b; sleep 60; done'",
        "docker-entrypoint.sh /backup.sh postgres",
        "sh /backup.sh mysqld",
        "gosu postgres psql",
        "sudo -u postgres pg_dumpall",
        "sh -c 'echo postgres; chown postgres /a; pg_ctl status; postgres --version # postgres'",
        "docker-entrypoint.sh mongos --configdb a",
        "docker-php-entrypoint php-fpm",
        "/roles.sh web",
        r#"env URL=a sh -c 'if [ -z "$URL" ]; then redis-server --daemonize yes; fi; exec httpd'"#,
        "/tool",
        "/missing.sh",
        "/loop.sh",
        "sh -c",
    ] {
        assert_eq!(found("postgres", line), "", "{line}");
    }
}

#[test]
fn redis_without_data_of_its_own_is_no_server() {
    for line in [
        "docker-entrypoint.sh redis-sentinel /etc/sentinel.conf",
        "docker-entrypoint.sh /etc/sentinel.conf --sentinel",
        "docker-entrypoint.sh --replicaof primary 6379",
        "redis-server '--slaveof primary 6379'",
        "redis-server /etc/replica.conf",
        "sh -c 'if [ $(slot) = 1 ]; then redis-server; else redis-server --replicaof a 1; fi'",
        "sh -c 'echo replicaof a 1 >/tmp/conf; redis-server /tmp/conf'",
        "env REDIS_REPLICATION_MODE=slave /opt/bitnami/scripts/redis/run.sh",
        "redis-server --save '' --appendonly no",
        "redis-server --save --maxmemory 1gb",
        r#"redis-server '--save ""'"#,
        "redis-server /etc/cache.conf",
        r#"env 'VALKEY_EXTRA_FLAGS=--save ""' valkey-server"#,
        "env REDIS_AOF_ENABLED=no /opt/bitnami/scripts/redis/run.sh",
        "sh -c 'redis-server --dir /data/$(date)'",
        "sh -c 'redis-server --dbfilename $RANDOM.rdb'",
        "env PRIMARY=a sh -c 'exec redis-server ${PRIMARY:+--replicaof $PRIMARY 1}'",
        "sh -c 'cat >/tmp/conf <<END\nport $PORT\nsave \"\"\nEND\nredis-server /tmp/conf'",
        r#"sh -c 'printf "port 1\nsave \"\"\n" >conf; redis-server conf'"#,
    ] {
        assert_eq!(found("redis-server", line), "", "{line}");
    }
}

#[test]
fn hostile_scripts_and_files_end() {
    let command = Command {
        words: vec!["/a.sh".into()],
        ..Command::default()
    };
    for text in [
        format!("A=a;{}", "A=$A$A;".repeat(100)),
        "/a.sh \"$@\" \"$@\" a;".repeat(100),
        "(".repeat(200_000),
        format!("redis-server /a.sh\n{}", "include /a.sh\n".repeat(1000)),
    ] {
        let files = Files::from([("/a.sh".into(), Some(text))]);
        assert!(recognize(&command, "/", &files).is_ok_and(|found| found.len() <= 1));
    }
}
