#!/bin/sh
# Installs the same files as the Debian package on other distributions, and removes them.
set -eu
umask 022

usage() {
	cat <<-END
	./install.sh            install Skep, or upgrade it; containers keep running
	./install.sh --remove   remove it, but keep /etc/skep and the state of this node
	./install.sh --purge    remove everything
	END
}

here=$(cd "$(dirname "$0")" && pwd)
# The files of the version that is installed.
list=/usr/share/doc/skep/files

fail() {
	echo "install.sh: $*" >&2
	exit 1
}

check_host() {
	[ "$(id -u)" = 0 ] || fail "run this as root"
	if dpkg --status skep >/dev/null 2>&1; then
		fail "Skep is installed as a Debian package here: use apt"
	fi
}

check_needs() {
	missing=
	[ -d /run/systemd/system ] || missing="$missing
  systemd, which starts Skep and holds Docker's socket"
	while read -r program why; do
		command -v "$program" >/dev/null || missing="$missing
  $program: $why"
	done <<-END
	dockerd the Docker Engine, see https://docs.docker.com/engine/install
	iptables usually in the package iptables
	nft usually in the package nftables
	END
	[ -z "$missing" ] || fail "nothing was changed. This host lacks:$missing"
	"$here/files/usr/bin/skep" --version >/dev/null ||
		fail "nothing was changed. The program does not run on this host (see above)"
}

new_files() {
	(cd "$here/files" && find . -type f | cut -c2- | sort)
}

copy_files() {
	new_files | while read -r file; do
		case $file in
		/etc/*)
			if [ -e "$file" ]; then
				cmp -s "$here/files$file" "$file" || echo "$file stays as it is"
				continue
			fi
			;;
		esac
		mkdir -p "$(dirname "$file")"
		# A program that runs cannot be written to, but it can be replaced.
		cp -p "$here/files$file" "$file.new"
		chown 0:0 "$file.new"
		# The umask of whoever unpacked the files must not hide them from users.
		chmod u=rwX,go=rX "$file.new"
		mv -f "$file.new" "$file"
	done
}

install_skep() {
	check_needs
	before=
	[ ! -e "$list" ] || before=$(skep --version | cut -d' ' -f2)
	[ -z "$before" ] || "$here/scripts/preinst" upgrade "$before"
	echo "installing $("$here/files/usr/bin/skep" --version)${before:+ in place of $before}"
	copy_files
	if [ -n "$before" ]; then
		new_files | grep -vxFf - "$list" | remove_files
	fi
	new_files >"$list"
	systemctl daemon-reload
	[ -n "$before" ] || systemctl --quiet enable skep.service
	# postinst reports a failure.
	! skep config >/dev/null 2>&1 || systemctl restart skep.service || true
	"$here/scripts/postinst" configure "$before"
}

remove_files() {
	while read -r file; do
		case $file in
		/etc/*) continue ;;
		esac
		rm -f "$file"
		rmdir -p --ignore-fail-on-non-empty "$(dirname "$file")"
	done
}

remove_skep() {
	if [ -e "$list" ]; then
		"$here/scripts/prerm" remove
		systemctl --quiet disable --now skep.service
		# The timer stays enabled for the next installation.
		systemctl stop skep-backup.timer
		installed=$(cat "$list")
		rm "$list"
		echo "$installed" | remove_files
		systemctl daemon-reload
	elif [ "$1" = remove ]; then
		fail "Skep is not installed, or not by this script"
	fi
	if [ "$1" = purge ]; then
		rm -rf /etc/skep /etc/systemd/system/timers.target.wants/skep-backup.timer
		"$here/scripts/postrm" purge
	fi
	echo "Skep is removed"
}

case ${1:-} in
'')
	check_host
	install_skep
	;;
--remove | --purge)
	check_host
	remove_skep "${1#--}"
	;;
*)
	usage
	[ "$1" = --help ] || exit 2
	;;
esac
