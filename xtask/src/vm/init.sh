#!/busybox sh
# First process of the guest: the host's files, under a layer that takes what is written. A guest of another architecture has its
# root in the directory that `skep-root` names, and finds the host's files in /host.
/busybox mkdir -p /proc /host /memory /root
/busybox mount -t proc proc /proc
for module in /modules/*; do /busybox insmod "$module"; done
/busybox mount -t virtiofs -o ro host /host
/busybox mount -t tmpfs -o size=80% memory /memory
option() { /busybox sed -n "s/.* $1=\([^ ]*\).*/\1/p" /proc/cmdline; }
writable() {
  /busybox mkdir -p "/memory/$1/upper" "/memory/$1/work" "$3"
  /busybox mount -t overlay -o "lowerdir=$2,upperdir=/memory/$1/upper,workdir=/memory/$1/work" "$1" "$3"
}
script=$(option skep-vm)
tree=$(option skep-root)
writable root "/host$tree" /root
if [ -n "$tree" ]; then
  writable host /host /root/host
  script=/host$script
fi
/busybox umount /proc
exec /busybox switch_root /root /bin/sh "$script"
