# Builds a box of Debian 12 with Docker for vagrant-libvirt, and the key `ssh-key` for its user. Arguments: the directory for the
# box, and the module directory of each kernel.
set -eu
box=$1
shift
gigabytes=8

mmdebstrap --variant=minbase --dpkgopt=force-unsafe-io \
  --include=systemd-sysv,udev,dbus,ifupdown,isc-dhcp-client,openssh-server,sudo,procps,kmod,docker.io,iproute2,iptables,nftables \
  bookworm tree
mkdir -p tree/lib/modules
cp --archive "$@" tree/lib/modules/

ssh-keygen -q -t ed25519 -N '' -C vagrant -f ssh-key
chroot tree useradd --create-home --shell /bin/bash vagrant
chroot tree sh -ec 'install -d -m 700 -o vagrant -g vagrant ~vagrant/.ssh; cat >~vagrant/.ssh/authorized_keys' <ssh-key.pub
printf 'Defaults !fqdn\nvagrant ALL=(ALL) NOPASSWD: ALL\n' >tree/etc/sudoers.d/vagrant

printf 'auto lo eth0\niface lo inet loopback\niface eth0 inet dhcp\n' >tree/etc/network/interfaces
echo debian >tree/etc/hostname
echo '127.0.0.1 localhost' >tree/etc/hosts
# mmdebstrap has copied the host's file.
: >tree/etc/resolv.conf
# Each machine makes its own id at its first boot.
: >tree/etc/machine-id
rm -f tree/var/lib/dbus/machine-id

# These programs and timers are not needed, and are slow under emulation.
rm tree/lib/systemd/system-generators/*
chroot tree systemctl --quiet mask apt-daily.timer apt-daily-upgrade.timer dpkg-db-backup.timer e2scrub_all.timer e2scrub_reap.service
echo DefaultTimeoutStartSec=900 >>tree/etc/systemd/system.conf

mkdir -p "$box"
mkfs.ext4 -q -d tree disk.raw "${gigabytes}G"
qemu-img convert -O qcow2 disk.raw "$box/box.img"
echo "{\"provider\": \"libvirt\", \"format\": \"qcow2\", \"virtual_size\": $gigabytes}" >"$box/metadata.json"
rm -r --one-file-system disk.raw tree
