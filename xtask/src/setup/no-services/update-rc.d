#!/bin/sh
# Registers a new init script as disabled. A script that is already registered keeps its state.
[ "$2" != defaults ] || set -- "$1" defaults-disabled
exec /usr/sbin/update-rc.d "$@"
