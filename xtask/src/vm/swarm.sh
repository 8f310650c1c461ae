# Runs a swarm of one in the guest, and checks it as a user would. The argument is the program `skep`.
set -eu
skep=$1
daemons=

# Repeats a command until it succeeds. The limit is generous, because an emulated processor is slow.
patiently() {
  end=$(($(date +%s) + 600))
  until "$@" >/tmp/attempt 2>&1; do
    [ "$(date +%s)" -lt "$end" ] || { echo "never succeeded: $*"; cat /tmp/attempt; return 1; }
    for daemon in $daemons; do kill -0 "$daemon" || { echo "a daemon has ended"; return 1; }; done
    sleep 3
  done
}
start() {
  "$@" >"/tmp/$(basename "$1").log" 2>&1 &
  daemons="$daemons $!"
}
passed() { echo "ok after $(cut -d. -f1 /proc/uptime) s: $*"; }
report() {
  [ "$?" != 0 ] || return 0
  tail -n 40 /tmp/*.log
  timeout 60 "$skep" status
}
trap report EXIT

responds() { curl -fsS --unix-socket "$1" http://localhost/_ping; }

# dockerd would wait only 15 seconds for a containerd of its own.
start containerd
patiently grep 'successfully booted' /tmp/containerd.log
start dockerd --containerd /run/containerd/containerd.sock
patiently responds /run/docker.sock
mkdir -p /tmp/image/bin /tmp/image/www
cp "$(command -v busybox)" /tmp/image/bin/
echo hello >/tmp/image/www/index.html
tar --create --directory /tmp/image . | docker import - web >/dev/null
pages=$(busybox awk '/^KernelPageSize/ { print $2; exit }' /proc/self/smaps)
[ -e /sys/kernel/btf/vmlinux ] && btf=with || btf=without
passed "Docker runs on $(uname -mr), with pages of $pages KiB and $btf BTF"

start "$skep" agent
agent=$!
export DOCKER_HOST=unix:///run/skep/docker.sock
patiently responds /run/skep/docker.sock

ip netns add client
ip link add eth0 type veth peer name eth0 netns client
ip address add 192.0.2.1/24 dev eth0
ip link set eth0 up
ip route add default via 192.0.2.2
ip -n client address add 192.0.2.2/24 dev eth0
ip -n client link set eth0 up
docker swarm init --advertise-addr 192.0.2.1 >/dev/null
passed "a swarm of one"

serve() { docker service create --detach --no-resolve-image --network secret "$@" web /bin/busybox httpd -f -h /www >/dev/null; }
says_hello() { [ "$("$@")" = hello ]; }
docker network create --driver overlay --opt encrypted secret >/dev/null
serve --name front --publish 8080:80
serve --name back
patiently says_hello nsenter --net=/run/netns/client curl -sS --max-time 10 http://192.0.2.1:8080/
passed "the published port answers a client"
patiently says_hello curl -sS --max-time 10 http://127.0.0.1:8080/
passed "the published port answers on localhost"

front=$(docker ps --quiet --filter name=front)
for name in back tasks.back; do
  patiently says_hello docker exec "$front" /bin/busybox wget -q -O - "http://$name/"
done
passed "a service answers on an encrypted network, by its virtual IP and by its task's address"

"$skep" status
grep -qx 'oom_kill 0' /proc/vmstat || { echo "the kernel has killed a process for lack of memory"; exit 1; }
passed "no process ran out of memory"
grep -E '^Mem(Total|Available)' /proc/meminfo
echo "the agent: $(grep RssAnon "/proc/$agent/status")"
