#!/bin/bash
# Records the folders of a real Docker Swarm as test data, with what its API said at that time.
#
#   sudo ./record.sh NAME        writes NAME/ beside this script, with the dockerd that is first in PATH
#
# Needs docker, dockerd, busybox-static, curl, iproute2 and python3. Everything runs in namespaces that end with the script. The keys
# and secrets in the recordings protect nothing.
set -euo pipefail
if [ $$ != 1 ]; then exec unshare --net --mount --pid --fork --kill-child --mount-proc bash "$0" "$@"; fi
out=$(realpath "$(dirname "$0")")/$1
rm -rf "$out"
mount -t tmpfs tmpfs /mnt
cd /mnt
ip link add hosts type bridge
ip link set hosts up
mkdir -p image/bin && cp "$(command -v busybox)" image/bin/ && ln -s busybox image/bin/sleep && ln -s busybox image/bin/true
declare -A pids

on() { docker -H "unix:///mnt/$1/sock" "${@:2}"; }
api() { curl -sSf --unix-socket "/mnt/$1/sock" "http://docker/$2"; }
retry() { for _ in $(seq 240); do "$@" >/dev/null 2>&1 && return; sleep 1; done; echo "gave up: $*" >&2; tail /mnt/*/log >&2; exit 1; }
create() { on host1 service create --quiet --detach --no-resolve-image "$@"; }
has_task() { on host1 service ps --format '{{.CurrentState}}' "$1" | grep "^$2"; }

boot() {
    mkdir -p "host$1" && echo '{}' >"host$1/daemon.json"
    unshare --net --mount --uts sh -c "hostname host$1; mount -t tmpfs tmpfs /run; ip link set lo up
        until ip address add 192.168.90.$1/24 dev eth0 2>/dev/null; do sleep 0.1; done; ip link set eth0 up
        exec dockerd --config-file /mnt/host$1/daemon.json --data-root /mnt/host$1/data -H unix:///mnt/host$1/sock \
            --storage-driver vfs --iptables=false --userland-proxy=false --node-generic-resource ssd=3" >"host$1/log" 2>&1 &
    pids[$1]=$!
    retry grep "mnt/host$1" "/proc/${pids[$1]}/cmdline"
    retry test "$(readlink /proc/self/ns/net)" != "$(sleep 1; readlink "/proc/${pids[$1]}/ns/net")"
    ip link add "host$1" master hosts up type veth peer name eth0 netns "${pids[$1]}"
    retry on "host$1" version
    tar -cC image . | on "host$1" import - box >/dev/null
}

join() { boot "$1"; on "host$1" swarm join --token "$(on host1 swarm join-token --quiet "$2")" 192.168.90.1:2377; }

# Copies the folder of a running manager. The zeros that etcd reserves at the end of a log are cut off.
copy() {
    mkdir -p "$out/$2/swarm/certificates"
    cp "$1/data/swarm/certificates/swarm-node.key" "$out/$2/swarm/certificates/"
    cp -r "$1/data/swarm/raft" "$out/$2/swarm/"
    find "$out/$2" -name '*.tmp' -delete
    for log in "$out/$2"/swarm/raft/wal*/*.wal; do
        python3 -c 'import sys; data = open(sys.argv[1], "rb").read().rstrip(b"\0"); open(sys.argv[1], "wb").write(data + bytes(64))' "$log"
    done
    chmod -R u=rwX,go=rX "$out/$2"
}

record() {
    # The next entry of the log carries the news that the last change was committed.
    on host1 node update --availability active host1
    sleep 3
    copy "$1" "$2"
    for kind in swarm nodes services configs secrets 'networks?filters={"scope":["swarm"]}'; do
        curl -gsSf --unix-socket /mnt/host1/sock "http://docker/$kind" >"$out/$2/${kind%%\?*}.json"
    done
}

boot 1
on host1 swarm init --advertise-addr 192.168.90.1 --default-addr-pool 10.40.0.0/16 --default-addr-pool-mask-length 25 \
    --data-path-port 4790 --task-history-limit 2 --cert-expiry 1000h --dispatcher-heartbeat 7s >/dev/null
on host1 node update --label-add zone=a host1
python3 -c 'import sys; sys.stdout.buffer.write(bytes(range(256)))' | on host1 secret create --label kind=binary bytes -
printf 'removed' | on host1 secret create removed -
on host1 secret rm removed
printf 'mode={{.Service.Name}}' | on host1 config create --template-driver golang settings -
on host1 network create -d overlay --label com.docker.stack.namespace=shop shop_default
on host1 network create -d overlay --attachable --internal --opt encrypted --opt com.docker.network.driver.mtu=1400 \
    --subnet 10.50.0.0/24 --gateway 10.50.0.9 --ip-range 10.50.0.128/25 shared
on host1 network create -d overlay --ipv6 --subnet fd00:50::/64 --subnet 10.51.0.0/24 six
on host1 network create -d bridge --scope swarm local

mkdir login
echo '{"auths": {"registry.invalid": {"auth": "dXNlcjpwYXNzd29yZA=="}}}' >login/config.json
DOCKER_CONFIG=/mnt/login create --name shop_web --label com.docker.stack.namespace=shop --replicas 0 --with-registry-auth \
    --container-label a=b --entrypoint 'sh -c' --hostname '{{.Node.ID}}' --env A=1 --workdir /srv --user 1:2 --group 3 --init --tty \
    --read-only --stop-signal SIGINT --stop-grace-period 1500ms --host db:10.1.1.1 --dns 10.1.1.2 --dns-search example.test \
    --dns-option ndots:2 --sysctl net.core.somaxconn=99 --cap-add NET_ADMIN --cap-drop CHOWN --ulimit nofile=10:20 --ulimit core=-1 \
    --health-cmd true --health-interval 3s --health-timeout 2s --health-retries 4 --health-start-period 5s \
    --secret source=bytes,target=key,uid=1,gid=2,mode=0400 --config source=settings,target=/etc/settings \
    --mount type=bind,source=/srv,target=/a,readonly,bind-propagation=rslave,bind-recursive=disabled \
    --mount type=volume,source=nfs,target=/b,volume-nocopy,volume-label=c=d,volume-driver=local,volume-opt=type=nfs \
    --mount type=tmpfs,target=/c,tmpfs-size=4096,tmpfs-mode=1770 \
    --limit-cpu 1.5 --limit-memory 64M --limit-pids 50 --reserve-cpu 0.1 --reserve-memory 8M --generic-resource ssd=2 \
    --restart-condition on-failure --restart-delay 2s --restart-max-attempts 3 --restart-window 1m \
    --constraint node.labels.zone==a --placement-pref spread=node.labels.zone --replicas-max-per-node 2 \
    --log-driver json-file --log-opt max-size=1m --network name=shop_default,alias=web,driver-opt=e=f --network shared \
    --update-parallelism 2 --update-delay 3s --update-failure-action rollback --update-monitor 4s --update-max-failure-ratio 0.25 \
    --update-order start-first --rollback-parallelism 0 --rollback-failure-action continue \
    --publish 8080:80 --publish published=53,target=53,protocol=udp,mode=host --publish target=81 --publish target=82 \
    registry.invalid/web:1 one two
on host1 service update --quiet --detach --force --publish-rm 81 shop_web
create --name blog_app --label com.docker.stack.namespace=blog --replicas 0 --network shared --endpoint-mode dnsrr box
create --name everywhere --mode global --constraint node.labels.zone==none --network host box
create --name windows --replicas 0 --isolation hyperv box
create --name db --mount type=volume,source=data,target=/data --restart-condition none box sleep 9999
create --name once --restart-condition none box true
create --name job --mode replicated-job --replicas 2 --max-concurrent 1 box true
create --name job-everywhere --mode global-job --constraint node.hostname==host1 box true
if dockerd --version | grep -qv ' 20\.'; then
    curl -sSf --unix-socket /mnt/host1/sock http://docker/services/create -H 'Content-Type: application/json' -d '{"Name": "newer",
        "Mode": {"Replicated": {"Replicas": 0}}, "TaskTemplate": {"ContainerSpec": {"Image": "box",
        "Healthcheck": {"Test": ["NONE"], "StartInterval": 2000000000},
        "Mounts": [{"Type": "volume", "Source": "v", "Target": "/v", "VolumeOptions": {"Subpath": "below"}}],
        "Privileges": {"NoNewPrivileges": true, "Seccomp": {"Mode": "custom", "Profile": "e30="}, "AppArmor": {"Mode": "disabled"},
            "SELinuxContext": {"User": "u", "Role": "r", "Type": "t", "Level": "l"}}}}}'
fi
retry has_task db Running
for name in once job-everywhere; do retry has_task $name Complete; done
retry sh -c 'docker -H unix:///mnt/host1/sock service ls | grep "2/2 completed"'
record host1 one

# Autolock changes the key of the log, and writes a snapshot.
on host1 swarm update --autolock=true >/dev/null
retry sh -c 'ls host1/data/swarm/raft/snap*/*.snap'
join 2 manager
printf 'after the snapshot' | on host1 secret create later -
record host1 two-locked
on host1 swarm unlock-key --quiet >"$out/two-locked/unlock-key"

on host1 swarm update --autolock=false >/dev/null
join 3 manager
join 4 worker
on host1 node update --label-add zone=b host4
create --name far --constraint node.labels.zone==b --mount type=volume,source=far,target=/data box sleep 9999
retry has_task far Running
on host1 node update --availability pause host4
on host1 node update --availability drain host3
record host3 three

# The leader writes a change to its log that no other manager gets.
leader=$(on host1 node ls --format '{{.ManagerStatus}} {{.Hostname}}' | sed -n 's/^Leader //p')
ip link set "$leader" down
printf never | timeout 3 docker -H "unix:///mnt/$leader/sock" secret create unconfirmed - || true
copy "$leader" three-without-quorum
