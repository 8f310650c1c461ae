# The rpm package. It has the files of the Debian package, and runs the same scripts with the arguments that dpkg would pass.
# xtask/src/release/rpm.rs defines the macros that begin with skep_.

# The same input gives the same bytes.
%global _buildhost reproducible
%global source_date_epoch_from_changelog 0
%global use_source_date_epoch_as_buildtime 1
%global clamp_mtime_to_source_date_epoch 1
# The files are ready: rpmbuild must not strip or compress them.
%global __os_install_post %{nil}
%global debug_package %{nil}
%global _build_id_links none

Name: skep
Version: %{skep_version}
Release: 1
Summary: Swarm mode for Docker, with a routing mesh without a single point of failure
License: Apache-2.0
Packager: %{skep_maintainer}
Requires: (docker-ce or moby-engine)
Requires: iproute
Requires: iptables
Requires: nftables
Requires: systemd
Requires: util-linux
Requires(pre): sed

%description
Skep gives the Docker Engines of several hosts a common Swarm mode. The docker
CLI and Compose files work as with Docker's own. Every host serves every
published port, and containers see the client's address.

%install
mkdir -p '%{buildroot}'
dpkg-deb --extract '%{skep_deb}' '%{buildroot}'
cd '%{buildroot}/usr/share'
mv zsh/vendor-completions zsh/site-functions

%files
/usr/bin/skep
/usr/lib/skep
/usr/lib/systemd/system/skep*
/usr/lib/systemd/system/docker.service.d
/usr/share/bash-completion/completions/skep
/usr/share/fish/vendor_completions.d/skep.fish
/usr/share/zsh/site-functions/_skep
/usr/share/man/man1/skep*
/usr/share/doc/skep
/usr/share/skep
%dir /etc/skep
%config(noreplace) /etc/skep/skep.toml

%pre
# rpm passes the number of versions that will be installed after this step.
if [ "$1" = 1 ]; then set -- install; else set -- upgrade; fi
%include %{skep_scripts}/preinst

%post
if [ "$1" = 1 ]; then
	systemctl --quiet enable skep.service
	set -- configure ""
else
	set -- configure older
fi
if [ -d /run/systemd/system ]; then
	systemctl daemon-reload
	# postinst reports a failure.
	! skep config >/dev/null 2>&1 || systemctl restart skep.service || true
fi
%include %{skep_scripts}/postinst

%preun
[ "$1" = 0 ] || exit 0
set -- remove
%include %{skep_scripts}/prerm
systemctl --quiet disable skep.service skep-backup.timer
if [ -d /run/systemd/system ]; then
	systemctl stop skep.service skep-backup.timer
fi

%postun
[ ! -d /run/systemd/system ] || systemctl daemon-reload
