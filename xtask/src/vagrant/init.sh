#!/busybox sh
# First process of a machine that boots the box of box.sh: mounts the disk, and starts systemd.
/busybox mkdir -p /dev /root
/busybox mount -t devtmpfs devtmpfs /dev
for module in /modules/*; do /busybox insmod "$module"; done
/busybox mount -t ext4 /dev/vda /root
/busybox umount /dev
exec /busybox switch_root /root /sbin/init
