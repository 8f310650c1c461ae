# The first process of the new system. Runs xtask commands as a user, and checks what they have changed.
# Arguments: the user, the user's home, and the commands.
set -euo pipefail
user=$1 home=$2
shift 2
export LC_ALL=C

mount -t cgroup2 cgroup2 /sys/fs/cgroup
# A cgroup with processes cannot give controllers to its children.
mkdir /sys/fs/cgroup/session
echo $$ >/sys/fs/cgroup/session/cgroup.procs
ulimit -S -n 1024
[ "$user" = root ] || printf 'Defaults logfile=/sudo.log, loglinelen=0\n%s ALL=(ALL) NOPASSWD: ALL\n' "$user" >/etc/sudoers.d/user

failed=0
expect_none() {
    [ -z "$2" ] || { printf 'FAILED: %s:\n%s\n' "$1" "$(head -n 20 <<<"$2")" && failed=1; }
}
services() { find /etc/systemd /etc/rc?.d -type l ! -name 'K*' | sort; }
packages() { dpkg-query --show --showformat '${Package} ${db:Status-Status}\n' | sort; }
programs() { ls "$home/.cargo/bin"; }
for list in services packages programs; do "$list" >"/$list"; done

variables=("HOME=$home" "USER=$user" "PATH=$home/.cargo/bin:/usr/local/bin:/usr/bin:/bin")
for name in RUSTUP_AUTO_INSTALL http_proxy https_proxy no_proxy; do
    [ ! -v "$name" ] || variables+=("$name=${!name}")
done

cd "$home/skep"
for command; do
    echo "$user\$ cargo xtask $command"
    : >/sudo.log
    begin=$SECONDS code=0
    # shellcheck disable=SC2086
    setpriv --reuid "$user" --regid "$user" --init-groups env -i "${variables[@]}" cargo xtask $command </dev/null || code=$?
    echo "cargo xtask $command: exit code $code after $((SECONDS - begin)) s"
    [ "$code" = 0 ] || failed=1
    expect_none "files of other users" "$(find "$home" ! -user "$user")"
    expect_none "further calls of sudo" "$(tail -n +2 /sudo.log)"
done

expect_none "newly enabled services" "$(services | comm -13 /services -)"
expect_none "removed packages" "$(packages | comm -23 /packages -)"
expect_none "new programs of the user" "$(programs | comm -13 /programs -)"
expect_none "files that were left" "$(find /usr/sbin /var/lib -maxdepth 1 -name policy-rc.d -o -name 'skep*')"
[ "$user" = root ] || expect_none "cargo or rustup ran as root" "$(find /root -maxdepth 1 -name .cargo -o -name .rustup)"
echo "$(packages | comm -13 /packages - | wc -l) packages were installed"
exit "$failed"
