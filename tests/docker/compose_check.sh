#!/usr/bin/env bash
# The compose cluster, for real: built, started, written and read from outside and inside, also
# where only the published ports are in reach; each container killed in turn, and read again; a short
# `make chaos-docker` beside it. Two nodes join, all containers are made anew under other addresses,
# three again under load, and the two nodes leave.
# In the end all get certificates, by docker-compose.secure.yml, a Redis gateway starts, and a
# continuous backup brings a deleted prefix back.
#
# Takes some five minutes, and longer where Docker and the base images have to be made first.
# KVSTORE_FORM=compiled checks the compiled image, which takes five minutes more.
# KVSTORE_NET and OTHER_NET choose its two networks. With
# COMPOSE_FILE=docker-compose.yml:docker-compose.secure.yml all connections are encrypted throughout.
#
# Uses the Docker engine that there is. Without one, as root on a Debian, it installs and starts
# one, and stops it at the end. Where it has no image to build from and can pull none, it makes one
# by debootstrap. Skips, with exit code 0 and a line that begins with SKIPPED, where that cannot be.
set -euo pipefail
cd "$(dirname "$0")/../.."

export COMPOSE_PROJECT_NAME=kvstore-check
base_image=python:3.11-slim
build_image=python:3.11
kvstore=${KVSTORE:-$PWD/.venv/bin/kvstore}
scratch=$(mktemp -d "${TMPDIR:-/tmp}/kvstore-compose.XXXXXX")
engine=
composed=
is_cut=
net=${KVSTORE_NET:-172.28.70}
form=${KVSTORE_FORM:-interpreted}
other_net=${OTHER_NET:-172.28.71}

skip() {
    echo "SKIPPED: the check with containers: $*"
    exit 0
}
say() { echo "-- $*"; }
compose() {
    if docker compose version >/dev/null 2>&1; then docker compose "$@"; else docker-compose "$@"; fi
}
clean_up() {
    code=$?
    if [ -n "$is_cut" ]; then iptables -D "${cut[@]}"; fi
    if [ -n "$composed" ]; then
        if [ "$code" -ne 0 ]; then compose logs --tail 30 || true; fi
        compose down --volumes --timeout 5 || true
        docker network rm "$COMPOSE_PROJECT_NAME-before" >/dev/null 2>&1 || true
    fi
    if [ -n "$engine" ]; then
        kill "$engine" && wait "$engine" || true
    fi
    rm -rf "$scratch"
}
trap clean_up EXIT

have_engine() { docker info >/dev/null 2>&1; }
have_compose() { docker compose version >/dev/null 2>&1 || docker-compose version >/dev/null 2>&1; }
install() {
    command -v apt-get >/dev/null || skip "there is no $1, and no apt-get to install it"
    say "installing $*"
    (apt-get update && DEBIAN_FRONTEND=noninteractive apt-get install --yes "$@") \
        >"$scratch/apt.log" 2>&1 || skip "$* could not be installed: $(tail -n 1 "$scratch/apt.log")"
}

get_engine() {
    have_engine && return
    [ "$(id -u)" -eq 0 ] || skip "no Docker engine answers, and only root can start one"
    command -v dockerd >/dev/null || install docker.io
    say "starting dockerd"
    dockerd >"$scratch/dockerd.log" 2>&1 &
    engine=$!
    for _ in $(seq 60); do
        have_engine && return
        kill -0 "$engine" 2>/dev/null || break
        sleep 0.5
    done
    skip "dockerd does not start here: $(tail -n 1 "$scratch/dockerd.log")"
}

get_base_images() {
    docker image inspect "$base_image" "$build_image" >/dev/null 2>&1 && return
    say "pulling $base_image"
    timeout 120 docker pull --quiet "$base_image" >/dev/null 2>&1 &&
        docker pull --quiet "$build_image" >/dev/null && return
    [ "$(id -u)" -eq 0 ] || skip "$base_image cannot be pulled, and only root can make it"
    command -v debootstrap >/dev/null || install debootstrap
    say "making $base_image by debootstrap"
    local root=$scratch/root
    debootstrap --variant=minbase \
        --include=python3,python3-venv,python3-pip,python3-dev,gcc,libc6-dev,ca-certificates \
        bookworm "$root" \
        >"$scratch/debootstrap.log" 2>&1 ||
        skip "debootstrap failed: $(tail -n 1 "$scratch/debootstrap.log")"
    # What this machine trusts, the image trusts; and its Python is used as the official image's is.
    cp -L /etc/ssl/certs/ca-certificates.crt "$root/etc/ssl/certs/ca-certificates.crt"
    rm -f "$root"/usr/lib/python3*/EXTERNALLY-MANAGED
    ln -sf python3 "$root/usr/bin/python"
    tar -C "$root" -c . | docker import - "$base_image" >/dev/null
    docker tag "$base_image" "$build_image"
    rm -rf "$root"
}

make_image() {
    # pip in the image is told what pip here is told by its environment, as far as that makes sense
    # elsewhere: files of this machine are not there, but for the certificates put in above.
    local arguments=() name
    for name in KVSTORE_FORM PIP_INDEX_URL PIP_EXTRA_INDEX_URL PIP_TRUSTED_HOST PIP_CERT; do
        if [ -n "${!name:-}" ] && [[ ${!name} != file:* ]]; then
            arguments+=(--build-arg "$name=${!name}")
        fi
    done
    say "building the image"
    docker build --quiet --tag kvstore --tag kvstore:certs ${arguments[@]+"${arguments[@]}"} .
}

wait_healthy() {
    local node
    for node in "$@"; do
        for _ in $(seq 120); do
            "$kvstore" health "$node" 2>/dev/null && continue 2
            sleep 0.5
        done
        echo "$node did not serve within a minute" >&2
        return 1
    done
}

await() {
    local until=$((SECONDS + 180))
    until "$@"; do
        [ "$SECONDS" -lt "$until" ] || { echo "not so within three minutes: $*" >&2; return 1; }
        sleep 0.5
    done
}
# Of 16 partitions with 3 replicas each, one of 4 or 5 nodes gets at least 9.
has_its_share() { "$kvstore" nodes | grep -Eq "^$1 .* partitions=(9|1[0-9]) coming=0 "; }
have_the_form() { [ "$("$kvstore" status | grep -c " form=$form")" -eq 3 ]; }
redis_accepts() (
    exec 3<>"/dev/tcp/$(compose port redis 6379 | tr : /)" && printf '%s\r\n' "$1" >&3 &&
        read -r -t 20 reply <&3 && [[ $reply == +OK* ]]
) 2>/dev/null
write_until_enough() {
    local number=0
    until [ -e "$scratch/enough" ]; do
        number=$((number + 1))
        "$kvstore" put "meanwhile/$number" "$number" >/dev/null
        echo "$number" >"$scratch/written"
    done
}

expect() {
    if [ "$1" != "$2" ]; then
        echo "expected $1, got $2" >&2
        exit 1
    fi
}

# Where Docker runs in a virtual machine, nothing comes back from the containers' own addresses. Here
# that holds for processes of one group.
outside_group=65534
cut=(OUTPUT -d "$net.0/24" -m owner --gid-owner "$outside_group" -j DROP)
outside() { setpriv --regid="$outside_group" --clear-groups "$@"; }

get_engine
have_compose || { [ "$(id -u)" -eq 0 ] && install docker-compose || skip "there is no docker-compose"; }
[ -n "${KVSTORE:-}" ] || make --silent .venv/.ready
get_base_images
make_image

say "writing to the volume under another user id"
docker run --rm --network none --user 1000620000 --entrypoint touch kvstore /var/lib/kvstore/data/x

say "starting the cluster"
composed=yes
compose up --detach --no-build
is_secure() { compose exec -T n1 cat /etc/kvstore/ca.pem >"$scratch/ca.pem" 2>/dev/null; }
if is_secure; then
    say "its connections are encrypted"
    export KVSTORE_TLS_CA=$scratch/ca.pem
fi
export KVSTORE_ENDPOINTS=127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003 KVSTORE_TIMEOUT=60
wait_healthy 127.0.0.1:7001 127.0.0.1:7002 127.0.0.1:7003

say "writing and reading from this machine"
"$kvstore" put city Bremen
expect Bremen "$("$kvstore" get city)"
say "reading from inside"
expect Bremen "$(compose exec -T n2 kvstore get city)"

if [ "$(id -u)" -eq 0 ] && iptables -I "${cut[@]}"; then
    is_cut=yes
    say "writing and reading where only the published ports are in reach"
    for key in a b c d e f g h; do
        outside env -u KVSTORE_ENDPOINTS "$kvstore" put "$key" "$key"
        expect "$key" "$(outside "$kvstore" get "$key")"
    done
else
    outside() { "$@"; }
fi

for node in n1 n2 n3; do
    say "killing, starting and pausing the container of $node, and reading without endpoints"
    "$kvstore" put killed "$node"
    docker kill "$(compose ps -q "$node")" >/dev/null
    expect "$node" "$(env -u KVSTORE_ENDPOINTS "$kvstore" get killed)"
    "$kvstore" put city "without $node"
    expect "without $node" "$(outside "$kvstore" get city)"
    compose start "$node"
    expect "$node" "$(outside env -u KVSTORE_ENDPOINTS "$kvstore" get killed)"
    wait_healthy 127.0.0.1:7001 127.0.0.1:7002 127.0.0.1:7003
    compose pause "$node"
    value=$(outside env -u KVSTORE_ENDPOINTS "$kvstore" get killed) || true
    compose unpause "$node"
    expect "$node" "$value"
done
"$kvstore" put city Oldenburg

say "running make chaos-docker beside the cluster"
keys=$("$kvstore" count)
env -u KVSTORE_ENDPOINTS -u KVSTORE_TIMEOUT -u KVSTORE_TLS_CA make chaos-docker \
    CHAOS="--duration 10 --rate 100 --workload register,counter --seed $$ --report $scratch/chaos" |
    tee "$scratch/chaos.out"
grep -q '^  faults: .* leader-kill' "$scratch/chaos.out"
expect "" "$(docker ps --all --quiet --filter "label=com.docker.compose.project=kvstore-chaos-$$")"
expect "$keys" "$("$kvstore" count)"
"$kvstore" status
await have_the_form
expect Oldenburg "$("$kvstore" get city)"

say "two nodes join"
compose up --detach --no-build --scale more=2
await has_its_share more-1
await has_its_share more-2
"$kvstore" nodes --output table
say "writing where only the published ports are in reach"
for key in a b c d e f g h; do
    outside env -u KVSTORE_ENDPOINTS "$kvstore" put "$key" "again $key"
done
keys=$("$kvstore" count)

say "making all containers anew, with other addresses"
compose down
# What is sent to the old addresses ends in an empty network, and does not leave this machine.
docker network create --internal --subnet "$net.0/24" "$COMPOSE_PROJECT_NAME-before" >/dev/null
export KVSTORE_NET=$other_net
compose up --detach --no-build --scale more=2
SECONDS=0
expect Oldenburg "$("$kvstore" get city)"
say "the first read took $SECONDS s"
expect "$keys" "$("$kvstore" count)"
say "all data were there after $SECONDS s"
"$kvstore" put city Jever

say "replacing the containers as in a rolling upgrade, while writes go on"
write_until_enough &
writer=$!
for node in n1 n2 n3; do
    timeout 180 "$kvstore" node ok-to-stop "$node" --wait
    compose up --detach --no-build --no-deps --force-recreate "$node"
done
timeout 180 "$kvstore" status --wait >/dev/null
touch "$scratch/enough"
wait "$writer"
expect "$(cat "$scratch/written")" "$("$kvstore" count --prefix meanwhile/)"

say "the two nodes leave"
"$kvstore" node drain more-2 --wait
compose up --detach --no-build --scale more=1
"$kvstore" node remove more-2
"$kvstore" node drain more-1 --wait
compose up --detach --no-build
"$kvstore" node remove more-1
expect "n1 n2 n3" "$("$kvstore" nodes | cut -d ' ' -f 1 | xargs)"

say "another one joins in the place of the first"
compose up --detach --no-build --scale more=1
await has_its_share more-1
expect Jever "$("$kvstore" get city)"
if [ -z "${KVSTORE_TLS_CA:-}" ]; then
    say "making all containers anew, with certificates"
    export COMPOSE_FILE=docker-compose.yml:docker-compose.secure.yml
    compose up --detach --no-build --scale more=1
    await is_secure
    refused=$("$kvstore" get city --timeout 2 2>&1) && expect refused "$refused"
    expect Jever "$(KVSTORE_TLS_CA=$scratch/ca.pem "$kvstore" get city)"
fi

say "writing through the Redis gateway"
export COMPOSE_PROFILES=redis,backup KVSTORE_REDIS_PORT=0 # any free port
compose up --detach --no-build --no-deps redis backup
await redis_accepts 'SET city Varel'
expect Varel "$(KVSTORE_TLS_CA=$scratch/ca.pem "$kvstore" get redis/0/city)"

say "bringing a deleted prefix back"
in_backup() { compose exec -T backup kvstore "$@"; }
await in_backup history city
in_backup delete-range --prefix meanwhile/ --yes
since=$(in_backup history --prefix meanwhile/ --summary | tail -n 1 | cut -f 1)
in_backup undo --prefix meanwhile/ --since "$since" --yes
expect "$(cat "$scratch/written")" "$(in_backup count --prefix meanwhile/)"
say "the compose cluster holds"
