# Boots a machine. Runs in a mount namespace of its own, so that all mounts go with the machine.
# Arguments: the common tree, the machine's directory, its name, its network namespace, its run's cgroup, its memory in bytes,
# and whether it has only cgroup v2.
tree=$1 own=$2 name=$3 network=$4 group=$5 memory=$6 cgroup_v2=$7

# A cgroup of the run, so that nothing is left when the run is removed.
for hierarchy in /sys/fs/cgroup/*/ /sys/fs/cgroup/; do
  [ -e "$hierarchy/cgroup.procs" ] && mountpoint -q "$hierarchy" || continue
  mkdir -p "$hierarchy/$group/$name"
  if [ -e "$hierarchy/cpuset.cpus" ]; then
    for level in "$group" "$group/$name"; do
      for file in cpuset.cpus cpuset.mems; do cat "$hierarchy/$file" >"$hierarchy/$level/$file"; done
    done
  fi
  if [ "$memory" != 0 ] && [ -e "$hierarchy/memory.limit_in_bytes" ]; then
    echo "$memory" >"$hierarchy/$group/$name/memory.limit_in_bytes"
  fi
  echo $$ >"$hierarchy/$group/$name/cgroup.procs"
done

mkdir -p "$own/upper" "$own/work" "$own/root" "$own/docker"
mount -t overlay overlay -o "lowerdir=$tree,upperdir=$own/upper,workdir=$own/work" "$own/root"
root=$own/root

if [ ! -e "$root/etc/machine-setup" ]; then
  echo "$name" >"$root/etc/hostname"
  printf '127.0.0.1 localhost\n' >"$root/etc/hosts"
  # Nothing listens there, so every query fails at once.
  echo 'nameserver 127.0.0.1' >"$root/etc/resolv.conf"
  : >"$root/etc/machine-id"
  rm -f "$root/var/lib/dbus/machine-id"
  # What the kernel shows is this machine's memory, not the container's (as lxcfs does it).
  if [ "$memory" != 0 ]; then
    awk -v total=$((memory / 1024)) '/^MemTotal/ { $2 = total } /^Mem(Free|Available)/ && $2 > total { $2 = total } { print }' \
      /proc/meminfo >"$root/etc/meminfo"
  fi
  # A container's systemd is not given writable control groups and a bpffs.
  cat >"$root/etc/machine-setup" <<'SETUP'
#!/bin/sh
for group in /sys/fs/cgroup/*; do mountpoint -q "$group" && mount -o remount,bind,rw "$group"; done
mount -o remount,bind,rw /sys/fs/cgroup
mkdir -p /sys/fs/bpf && mount -t bpf bpf /sys/fs/bpf
[ ! -e /etc/meminfo ] || mount --bind /etc/meminfo /proc/meminfo
SETUP
  chmod +x "$root/etc/machine-setup"
  cat >"$root/etc/systemd/system/machine-setup.service" <<'UNIT'
[Unit]
DefaultDependencies=no
Wants=network-pre.target
Before=network-pre.target containerd.service docker.service skep.service
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=/etc/machine-setup
[Install]
WantedBy=sysinit.target
UNIT
  mkdir -p "$root/etc/systemd/system/sysinit.target.wants"
  ln -s ../machine-setup.service "$root/etc/systemd/system/sysinit.target.wants/"
  # The harness gives the address; these would wait for udev for ever.
  for unit in systemd-networkd.service systemd-networkd.socket systemd-networkd-wait-online.service; do
    ln -sf /dev/null "$root/etc/systemd/system/$unit"
  done
fi

[ "$cgroup_v2" = false ] || export SYSTEMD_NSPAWN_UNIFIED_HIERARCHY=1
export SYSTEMD_NSPAWN_API_VFS_WRITABLE=yes
# systemd-nspawn keeps files by the name in --machine, so that name differs between runs.
# /var/lib/docker is a plain directory: Docker's overlays do not stand on an overlay.
exec systemd-nspawn --quiet --directory="$root" --boot --register=no --keep-unit --resolv-conf=off --console=pipe \
  --machine="$group-$name" --hostname="$name" --network-namespace-path="$network" --capability=all \
  --system-call-filter='@mount @keyring @debug @module bpf perf_event_open' \
  --bind=/dev/net/tun --bind="$own/docker:/var/lib/docker"
