#!/bin/sh
# Forms the testbed's swarm and deploys an example. Run it as root, after provision.sh. It is safe to run again.
#
#   swarm.sh join KEY FIRST_ADDRESS OWN_ADDRESS    creates the swarm on the first machine, or joins it as a manager
#   swarm.sh deploy STACK_FILE NODES               waits for that many nodes, deploys one service, and prints its URL
#
# KEY is a private SSH key that all machines have. It lets a machine fetch the join token from the first machine, and
# nothing else. So the token is never printed or written to a file.
set -eu

# The max number of seconds for each step.
limit=${SWARM_TIMEOUT:-300}

docker() {
	timeout --foreground --verbose "$limit" docker "$@"
}

# Repeats a command until it succeeds, and leaves its output in $output. Arguments: a description, and the command.
wait_for() {
	what=$1
	shift
	deadline=$(($(date +%s) + limit))
	until output=$("$@" 2>&1); do
		if [ "$(date +%s)" -ge "$deadline" ]; then
			printf 'Timed out after %s s while waiting for %s.\n%s\n' "$limit" "$what" "$output" >&2
			exit 1
		fi
		sleep 0.5
	done
}

# Without Skep on Docker's socket, `docker swarm init` would start Docker's own Swarm mode.
skep_responds() {
	docker version --format '{{json .Server}}' | grep -q Skep
}

swarm_state() {
	docker info --format '{{.Swarm.LocalNodeState}}' 2>/dev/null | grep -x -e active -e inactive
}

is_manager() {
	[ "$(docker info --format '{{.Swarm.ControlAvailable}}')" = true ]
}

# The first machine gets a new host key whenever it is created, so there is no known key to compare with.
fetch_token() {
	timeout --foreground 30 ssh -n -i "$1" -o BatchMode=yes -o IdentitiesOnly=yes -o ConnectTimeout=5 -o LogLevel=error \
		-o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null "root@$2" join-token
}

serve_token() {
	public_key=$(ssh-keygen -y -f "$1")
	entry="restrict,command=\"docker swarm join-token --quiet manager\" $public_key"
	umask 077
	mkdir -p /root/.ssh
	touch /root/.ssh/authorized_keys
	grep -qxF "$entry" /root/.ssh/authorized_keys || printf '%s\n' "$entry" >>/root/.ssh/authorized_keys
}

join_swarm() {
	key=$1
	first=$2
	own=$3
	chmod 600 "$key"
	wait_for "Skep to respond on Docker's socket (see: skep doctor)" skep_responds
	wait_for "the swarm state of this machine (see: skep status)" swarm_state
	state=$output
	# Vagrant's default route uses NAT, with the same address on every machine. So the address must be explicit.
	if [ "$own" = "$first" ]; then
		# The output contains a join token.
		[ "$state" = active ] || docker swarm init --advertise-addr "$own" >/dev/null
		serve_token "$key"
	elif [ "$state" = inactive ]; then
		wait_for "a join token from $first" fetch_token "$key" "$first"
		token=$(printf '%s\n' "$output" | grep '^SWMTKN-')
		docker swarm join --advertise-addr "$own" --token "$token" "$first:2377"
	fi
	wait_for "this machine to be a manager (see: docker node promote)" is_manager
	echo "This machine is a manager of the swarm."
}

nodes_are_ready() {
	[ "$(docker node ls --format '{{.Status}}' | grep -cx Ready)" -ge "$1" ] && return
	docker node ls
	return 1
}

tasks_are_running() {
	docker stack services --format '{{.Replicas}}' "$1" | grep -qx '\([1-9][0-9]*\)/\1' && return
	docker stack ps --no-trunc "$1"
	return 1
}

deploy_stack() {
	stack=$(basename "$1" .yml)
	wait_for "$2 ready nodes" nodes_are_ready "$2"
	docker stack deploy --compose-file "$1" "$stack"
	wait_for "the tasks of $stack" tasks_are_running "$stack"
	service=$(docker stack services --quiet "$stack")
	port=$(docker service inspect --format '{{(index .Endpoint.Ports 0).PublishedPort}}' "$service")
	address=$(docker info --format '{{.Swarm.NodeAddr}}')
	echo "The swarm is ready. Every machine serves $stack, for example at http://$address:$port/"
}

case "${1:-} $#" in
"join 4") join_swarm "$2" "$3" "$4" ;;
"deploy 3") deploy_stack "$2" "$3" ;;
*)
	echo "usage: swarm.sh join KEY FIRST_ADDRESS OWN_ADDRESS | swarm.sh deploy STACK_FILE NODES" >&2
	exit 2
	;;
esac
