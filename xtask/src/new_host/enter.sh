# Makes a minimal Debian with rustup and a C compiler, and runs check.sh in it. Runs in new mount and PID namespaces.
# Arguments: a directory, the inputs (new_host.rs), a cgroup, the release, the user, and the xtask commands.
set -euo pipefail
tree=$1/tree inputs=$2 group=$3 release=$4 user=$5
shift 5

# The dynamic busybox conflicts with a package that the commands need.
packages=ca-certificates,gcc,libc6-dev,git,systemd,busybox
[ "$user" = root ] || packages+=,sudo
mkdir -p "$tree"
# A mirror may be some weeks behind.
mmdebstrap --variant=minbase --include="$packages" --aptopt='Acquire::Check-Valid-Until "false"' "$release" "$tree"
# This machine may reach the registries through a proxy.
cp /etc/ssl/certs/ca-certificates.crt "$tree/etc/ssl/certs/"
echo "127.0.0.1 localhost $HOSTNAME" >"$tree/etc/hosts"

[ "$user" = root ] || chroot "$tree" useradd --create-home --key HOME_MODE=0700 --shell /bin/bash "$user"
home=$(chroot "$tree" sh -c "echo ~$user")
mkdir -p "$tree$home"/{.cargo/bin,.rustup/toolchains}
cp "$inputs/rustup" "$tree$home/.cargo/bin/"
for proxy in cargo rustc rustdoc; do ln -s rustup "$tree$home/.cargo/bin/$proxy"; done
printf 'version = "12"\ndefault_toolchain = "stable"\n' >"$tree$home/.rustup/settings.toml"
for toolchain in "$inputs"/toolchains/*; do
    mkdir "$tree$home/.rustup/toolchains/${toolchain##*/}"
    cp --archive "$toolchain"/{bin,lib} "$_"
done
cp --archive "$inputs/skep" "$tree$home/"
chroot "$tree" chown -hR "$user:" "$home"
cp "${0%/*}/check.sh" "$tree/"

mount --bind "$tree" "$tree"
cd "$tree"
mount -t proc proc proc
mount -t sysfs sysfs sys
mount -t tmpfs -o mode=755 tmpfs run
mount --rbind /dev dev
# As with systemd-resolved.
install -D -m 644 /etc/resolv.conf run/systemd/resolve/stub-resolv.conf
ln -sf ../run/systemd/resolve/stub-resolv.conf etc/resolv.conf
# The system has only cgroup v2, below the cgroup of the run.
cgroup=$(findmnt --noheadings --first-only --types cgroup2 --output TARGET)/$group
mkdir "$cgroup"
echo $$ >"$cgroup/cgroup.procs"
# Not chroot, which nsenter would leave.
pivot_root . mnt
hash -r
umount --lazy /mnt
exec unshare --cgroup bash /check.sh "$user" "$home" "$@"
