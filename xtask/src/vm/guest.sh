# The rest of the guest's start, and what it is for. Before this stand WORKSPACE, MODULES, COMMANDS and the environment.
mount -t proc proc /proc
mount -t sysfs sysfs /sys
mount -t devtmpfs devtmpfs /dev
mkdir -p /dev/pts /dev/shm /lib/modules
mount -t devpts devpts /dev/pts
# The clone may be in one of the directories that are emptied here.
mount --bind "$WORKSPACE" /mnt
for dir in /dev/shm /run /tmp /var/lib; do mount -t tmpfs tmpfs "$dir"; done
mkdir -p "$WORKSPACE"
mount --move /mnt "$WORKSPACE"
mount -t cgroup2 cgroup2 /sys/fs/cgroup
mount -t bpf bpf /sys/fs/bpf
mount --bind "$MODULES" /lib/modules
# Without udev, nothing loads these modules on demand.
modprobe --all loop tun
ip link set lo up
hostname skep-vm
# Malformed ones, for each program: the millions of other runs would take hours here.
export SKEP_PACKETS=50000
# The tests run without cargo, which sets this variable (.cargo/config.toml).
export PROPTEST_RNG_SEED=0
echo "skep-vm: begin"
result=0
eval "$COMMANDS"
echo "skep-vm: end $result"
busybox poweroff -f
