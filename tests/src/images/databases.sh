#!/bin/sh
# The program of the image `databases`. Each database has a directory in /data.
#
# databases run     Starts the databases and commits the numbers 1, 2, 3 and so on to each. After a database has confirmed a commit, the
#                   number is added to /witness/NAME. SIGTERM stops everything, but only when /witness/hold does not exist.
# databases check   Runs each database's own check, and prints "NAME COUNT" with the number of commits that it has.
set -eu
export PGDATA=/data/postgres/db PGHOST=/tmp PGDATABASE=postgres PGUSER=nobody TZ=GMT

sql() { psql -qAt -v ON_ERROR_STOP=1 -c "$1"; }
lite() { sqlite3 -bail -cmd '.timeout 60000' /data/sqlite/db "$1"; }
redis() { redis-cli -e -s /tmp/redis "$@"; }

start() {
    is_new=false
    [ -d $PGDATA ] || is_new=true
    $is_new && initdb --no-sync --no-locale --data-checksums --wal-segsize=1 >/dev/null
    # After a crash, another process of the new container may have the number in this file.
    rm -f $PGDATA/postmaster.pid
    pg_ctl start --silent --timeout=120 -o "-k /tmp -c listen_addresses= -c shared_buffers=8MB -c max_wal_size=8MB -c min_wal_size=4MB"
    if $is_new; then
        pgbench --initialize --quiet
        sql 'CREATE EXTENSION amcheck; CREATE TABLE commits (n int PRIMARY KEY)'
        lite 'PRAGMA journal_mode = WAL; CREATE TABLE commits (n INTEGER PRIMARY KEY, filler BLOB)'
        : >/data/counter/lines
    else
        redis-check-aof /data/redis/appendonlydir/appendonly.aof.manifest
    fi
    redis-server --port 0 --unixsocket /tmp/redis --dir /data/redis --loglevel warning \
        --appendonly yes --appendfsync always --aof-load-truncated no --auto-aof-rewrite-min-size 2kb &
    until redis llen commits >/dev/null 2>&1; do sleep 0.1; done
}

commit() {
    sql 'INSERT INTO commits SELECT count(*) + 1 FROM commits RETURNING n' >>/witness/postgres
    lite 'INSERT INTO commits (filler) VALUES (randomblob(3000)); SELECT last_insert_rowid()' >>/witness/sqlite
    redis rpush commits filler >>/witness/redis
    next=$(($(wc -l </data/counter/lines) + 1))
    echo $next >>/data/counter/lines
    echo $next >>/witness/counter
}

run() {
    is_stopping=false
    trap is_stopping=true TERM
    start
    pgbench --no-vacuum --rate=20 --time=86400 >/dev/null 2>&1 &
    load=$!
    while ! $is_stopping || [ -e /witness/hold ]; do
        commit
        sleep 0.2
    done
    kill $load
    redis shutdown
    pg_ctl stop --silent --timeout=120 --mode=fast
    wait
}

check() {
    pg_amcheck --heapallindexed
    # Each transaction of pgbench adds one amount to all of these.
    [ "$(sql 'SELECT count(DISTINCT sum) FROM (SELECT sum(abalance) FROM pgbench_accounts UNION SELECT sum(bbalance) FROM pgbench_branches
              UNION SELECT sum(tbalance) FROM pgbench_tellers UNION SELECT sum(delta) FROM pgbench_history) AS sums')" = 1 ]
    [ "$(lite 'PRAGMA integrity_check')" = ok ]
    awk '$0 != NR { exit 1 }' /data/counter/lines
    echo "postgres $(sql 'SELECT count(*) FROM commits')"
    echo "sqlite $(lite 'SELECT count(*) FROM commits')"
    echo "redis $(redis llen commits)"
    echo "counter $(wc -l </data/counter/lines)"
}

"$1"
