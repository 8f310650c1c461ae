# Installs Debian packages, but neither starts nor enables their services. Arguments: the journal, and the packages.
# The journal exists while dpkg runs. After an interruption, it makes the next run complete the installation.
set -euo pipefail
umask 022
export journal=$1
shift
# Package scripts find the programs in no-services first. Unlike a policy-rc.d, a PATH cannot be left behind.
export PATH=${0%/*}/no-services:/usr/sbin:/usr/bin:/sbin:/bin
export DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1
unset LD_LIBRARY_PATH

apt_install() {
    apt-get install --quiet --yes --no-remove --no-install-recommends -o DPkg::Lock::Timeout=300 -o "DPkg::Path=$PATH" \
        -o DPkg::Use-Pty=0 -o DPkg::Options::=--force-confold "$@"
}

are_installed() {
    local states
    states=$(dpkg-query --show --showformat '${db:Status-Status}\n' "$@") && ! grep -qvx installed <<<"$states"
}

# The exit codes of dpkg and apt do not decide, because an unrelated broken package makes both fail.
run_dpkg() {
    exec 9>/run/skep-xtask-packages.lock
    flock --nonblock 9 || { echo "waiting for an earlier installation" && flock 9; }
    local is_repair=false damaged dangling link
    # A package that was removed but not purged has left links that would enable its services again.
    mapfile -t dangling < <(find /etc/systemd/system -path '*.wants/*' -xtype l)
    if [ -e "$journal" ]; then
        is_repair=true
        dpkg --force-confold --configure --pending || true
        # dpkg cannot configure a package that it has unpacked only in part.
        mapfile -t damaged < <(dpkg-query --show --showformat '${db:Status-Eflag} ${binary:Package}\n' | sed -n 's/^reinstreq //p')
        apt_install --fix-broken --reinstall "${damaged[@]}" || true
    fi
    echo "$@" >"$journal.new"
    sync "$journal.new"
    mv "$journal.new" "$journal"
    apt_install --no-upgrade "$@" || true
    for link in "${dangling[@]}"; do [ ! -e "$link" ] || rm "$link"; done
    # A repair that has failed is not repeated, because it would block all later commands.
    if $is_repair || are_installed "$@" || [ -z "$(dpkg --audit)" ]; then rm "$journal"; fi
    [ -z "$(dpkg --audit)" ] || echo "Some packages are only partly installed. \`sudo dpkg --audit\` says how to repair them."
    are_installed "$@"
}

# dpkg finishes after Ctrl-C: it has its own session, and tee keeps reading its output.
export -f apt_install are_installed run_dpkg
setsid --fork --wait bash -euo pipefail -c 'run_dpkg "$@" 2>&1 | tee -p /dev/null' bash "$@"
