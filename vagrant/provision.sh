#!/bin/sh
# Makes a Debian machine a host with Docker and Skep. Argument: the package of Skep.
set -eu
export DEBIAN_FRONTEND=noninteractive
if ! command -v dockerd >/dev/null; then
	apt-get update -q
	# Debian's kernel has AppArmor on, and Docker starts no container without its parser.
	apt-get install --quiet --yes --no-install-recommends docker.io apparmor
fi
# Uncommitted changes do not raise the version, and another branch may have a lower one.
apt-get install --quiet --yes --no-install-recommends --reinstall --allow-downgrades "$1"
