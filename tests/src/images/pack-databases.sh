#!/bin/sh
# Adds this machine's PostgreSQL, SQLite and Redis, with their libraries, to the root file system in the directory $1.
set -eu
cd "$1"
postgres=$(ls -d /usr/lib/postgresql/*/bin/postgres | sort -V | tail -n 1)
home=${postgres%/bin/postgres}
programs="/usr/bin/sqlite3 /usr/bin/redis-cli /usr/bin/redis-check-aof"
for name in postgres initdb pg_ctl psql pgbench pg_amcheck; do programs="$programs $home/bin/$name"; done
modules="$home/lib/plpgsql.so $home/lib/dict_snowball.so $home/lib/amcheck.so"
libraries=$(ldd $programs $modules | grep -o '/[^ ]* (' | tr -d ' (' | sort -u)
cp --parents --dereference $programs $modules $libraries .
cp --parents --recursive "/usr/share/postgresql/${home##*/}" .
for program in $programs; do ln -s "$program" bin/; done
# Redis is one program, which looks at its name.
ln -s /usr/bin/redis-check-aof bin/redis-server
mkdir -p usr/share/zoneinfo data/postgres data/sqlite data/redis data/counter
chmod 777 data/*
