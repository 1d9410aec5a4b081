#!/usr/bin/env bash
# Runs the Compose cluster with the commands of the README and the manual: starts it, adds nodes, the
# gateways and the backup, moves it to another network, upgrades it under load, removes a node, turns
# on TLS, and deletes everything. Also kills and pauses containers, and runs `kvstore chaos` beside them.
#
# Then it runs a sample of the tests in this folder. Given a command, it only prepares the engine, the
# image and both versions of Compose, and runs that command instead, as `make chaos-compose` does.
#
# Takes some ten minutes, and longer where Docker and the base images have to be made first.
# KVSTORE_FORM=compiled checks the compiled image, which takes five minutes more.
# KVSTORE_NET and OTHER_NET choose its two networks. The checkout's own .env is not used.
#
# Uses the Docker engine that there is. Without one, as root on a Debian, it installs and starts
# one, and stops it at the end. Where it has no image to build from and can pull none, it makes one
# by debootstrap and micromamba. Skips, with exit code 0 and a line that begins with SKIPPED, where that cannot be.
set -euo pipefail
cd "$(dirname "$0")/../.."

export COMPOSE_PROJECT_NAME=kvstore-check
unset COMPOSE_FILE COMPOSE_PROFILES KVSTORE_IMAGE TZ
checkout=$PWD
base_image=python:3.14-slim
build_image=python:3.14
kvstore=${KVSTORE:-$PWD/.venv/bin/kvstore}
scratch=$(mktemp -d "${TMPDIR:-/tmp}/kvstore-compose.XXXXXX")
engine=
composed=
is_cut=
net=${KVSTORE_NET:-172.28.70}
form=${KVSTORE_FORM:-interpreted}
other_net=${OTHER_NET:-172.28.71}
unset KVSTORE_NET # it would override .env

skip() {
    echo "SKIPPED: the check with containers: $*"
    exit 0
}
say() { echo "-- $SECONDS s: $*"; }
compose() {
    if [ "$1" = exec ] && [ "$2" != -T ]; then set -- exec -T "${@:2}"; fi # there is no terminal
    "${compose_command[@]}" "$@"
}
clean_up() {
    code=$?
    if [ -n "$is_cut" ]; then iptables -D "${cut[@]}"; fi
    if [ -n "$composed" ]; then
        if [ "$code" -ne 0 ]; then compose logs --tail 30 || true; fi
        compose --profile redis --profile http --profile backup down --volumes --timeout 5 || true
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
    debootstrap --variant=minbase --include=gcc,libc6-dev,ca-certificates,tzdata bookworm "$root" \
        >"$scratch/debootstrap.log" 2>&1 ||
        skip "debootstrap failed: $(tail -n 1 "$scratch/debootstrap.log")"
    # Debian's Python is too old. This one is where the official image has its own.
    rm -rf "${root:?}/usr/local"
    timeout 300 micromamba create --yes --quiet --prefix "$root/usr/local" --relocate-prefix /usr/local \
        --no-pyc --override-channels --channel conda-forge python=3.14 pip </dev/null ||
        skip "$base_image cannot be pulled, and micromamba could not install its Python"
    # What this machine trusts, the image trusts.
    cp -L /etc/ssl/certs/ca-certificates.crt "$root/etc/ssl/certs/ca-certificates.crt"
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
    docker build --quiet --tag kvstore:check ${arguments[@]+"${arguments[@]}"} .
}

# Debian has only Compose 1.29. The tests use this one beside it.
get_compose_2() {
    local prefix=$checkout/build/compose-2
    docker compose version >/dev/null 2>&1 && return
    if [ -x "$prefix/bin/docker-compose" ] || timeout 300 micromamba create --yes --quiet \
        --prefix "$prefix" --override-channels --channel conda-forge 'docker-compose=2' </dev/null; then
        export DOCKER_TEST_COMPOSE_2=$prefix/bin/docker-compose
    else
        echo "SKIPPED: the tests with Compose 2: micromamba could not install it"
    fi
}

# Makes the next build of the scratch project give a new image, as a new release would.
release() { printf 'FROM kvstore:check\nLABEL release=%s\n' "$1" >Dockerfile; }

# follow PAGE HEADING [STEP] runs the commands under a heading of the manual, and STEP after the first.
follow() {
    say "$1: $2"
    local commands
    commands=$(awk -v heading="$2" '
        /^#+ / { sub(/^#+ /, ""); is_wanted = $0 == heading }
        is_wanted && sub(/^(\$ |  )/, "")' "$checkout/docs/operate/$1")
    test -n "$commands"
    commands=${commands/$'\n'/$'\n'${3:-}$'\n'}
    commands=${commands//172.28.71/$other_net}
    eval "${commands//docker compose/compose}"
}
# Runs the README's commands for Compose, and compares their output with the line that it shows.
follow_readme() {
    local lines line printed
    mapfile -t lines < <(sed -n '/^## With Docker Compose/,/^```$/p' "$checkout/README.md" |
        sed '1,/^```console/d; $d')
    test "${#lines[@]}" -gt 0
    for line in "${lines[@]}"; do
        if [[ $line == '$ '* ]]; then
            say "README.md: $line"
            line=${line#'$ '}
            no_proxy=localhost eval "${line//docker compose/compose}" >"$scratch/printed" ||
                { cat "$scratch/printed"; return 1; }
            printed=$(cat "$scratch/printed")
        else
            expect "$line" "$printed"
        fi
    done
}
kvstore() { timeout 180 "$kvstore" "$@"; }
in_backup() { compose exec backup kvstore "$@"; }
of_project=(--filter "label=com.docker.compose.project=$COMPOSE_PROJECT_NAME")
running() {
    docker ps "${of_project[@]}" "$@" --format '{{.Label "com.docker.compose.service"}}' | sort | xargs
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
        sleep 1.5
    done
}
# Of 6 partitions with 3 replicas each, one of 4 or 5 nodes gets at least 3.
has_its_share() { "$kvstore" nodes | grep -Eq "^$1 .* partitions=[3-6] coming=0 "; }
have_the_form() { [ "$("$kvstore" status | grep -c " form=$form")" -eq 3 ]; }
is_healthy() { [ "$(docker inspect --format '{{.State.Health.Status}}' "$(compose ps -q "$1")")" = healthy ]; }
is_member() { "$kvstore" nodes | grep "^$1 " >/dev/null; }
redis_accepts() (
    exec 3<>"/dev/tcp/$(compose port redis 6379 | tr : /)" && printf '%s\r\n' "$1" >&3 &&
        read -r -t 20 reply <&3 && [[ $reply == +OK* ]]
) 2>/dev/null
http() { curl --silent --fail --noproxy '*' --max-time 20 "$(compose port http 7080)$1" "${@:2}"; }
write_until_enough() {
    local number=0
    until [ -e "$scratch/enough" ]; do
        number=$((number + 1))
        "$kvstore" put "meanwhile/$number" "$number" >/dev/null
        echo "$number" >"$scratch/written"
        sleep 0.5 # or starting commands would take a whole core from the nodes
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
outside_group=64123
cut=(OUTPUT -o br-+ -m owner --gid-owner "$outside_group" -j DROP)
outside() { setpriv --regid="$outside_group" --clear-groups "$@"; }

get_engine
have_compose || { [ "$(id -u)" -eq 0 ] && install docker-compose || skip "there is no docker-compose"; }
[ -n "${KVSTORE:-}" ] || make --silent .venv/.ready-test
compose_command=(docker compose)
docker compose version >/dev/null 2>&1 || compose_command=(docker-compose)
get_base_images
make_image
get_compose_2
export DOCKER_TEST_IMAGE=kvstore:check
if [ $# -gt 0 ]; then
    "$@"
    exit
fi

say "writing to the volume under another user id"
docker run --rm --network none --user 1000620000 --entrypoint touch kvstore:check /var/lib/kvstore/data/x

mkdir "$scratch/project"
cp docker-compose*.yml "$scratch/project"
cd "$scratch/project"
echo "KVSTORE_NET=$net" >.env
release old
compose -f docker-compose.yml -f docker-compose.secure.yml build --quiet
composed=yes
follow_readme
expect "" "$(running)"
printf '%s\n' KVSTORE_REDIS_PORT=0 KVSTORE_HTTP_PORT=0 >>.env
follow deploying.md "Docker Compose"
export KVSTORE_ENDPOINTS=127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003 KVSTORE_TIMEOUT=60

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

for node in n1 n3; do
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
kvstore put greeting hello
await have_the_form

say "starting the backup as the CLI suggests, after --scale"
compose up -d --scale more=2
compose up -d backup
expect "backup more more n1 n2 n3" "$(running)"
follow deploying.md "Add nodes"
await has_its_share more-1
await has_its_share more-2
say "writing where only the published ports are in reach"
for key in a b c d e f g h; do
    outside env -u KVSTORE_ENDPOINTS "$kvstore" put "$key" "again $key"
done

# So far, .env lists neither the gateways nor the backup.
all="backup http more more n1 n2 n3 redis"
follow deploying.md Redis
follow deploying.md HTTP
await is_healthy redis
await is_healthy http
http /v1/kv/river -X PUT -d Jade -H 'Host: kv.example.com'
expect Jade "$(kvstore get river)"
await in_backup history greeting
follow deploying.md Backup
expect -0500 "$(compose exec backup date --date 2026-01-01 +%z)"

release new
write_until_enough &
writer=$!
follow upgrading.md "With Compose"
touch "$scratch/enough"
wait "$writer"
expect "$all" "$(running --filter label=release=new)"
expect "$(cat "$scratch/written")" "$(kvstore count --prefix meanwhile/)"

follow deploying.md "Optional services"
follow deploying.md "Remove a node"
all="backup http more n1 n2 n3 redis"
expect "$all" "$(running)"
expect "more-1 n1 n2 n3" "$(kvstore nodes | cut -d ' ' -f 1 | sort | xargs)"

say "running kvstore chaos beside the cluster, on changed source and through published ports"
keys=$(kvstore count)
own() { docker image inspect --format '{{.Id}}' kvstore && docker ps --quiet "${of_project[@]}"; }
own_before=$(own)
release chaos
chaos=(env -u KVSTORE_ENDPOINTS -u KVSTORE_TIMEOUT "$kvstore" chaos --compose docker-compose.yml --seed $$)
of_chaos=(--quiet --filter "name=kvstore-chaos-$$-")
chaos_is_gone() {
    [ -z "$(docker ps --all "${of_chaos[@]}"; docker volume ls "${of_chaos[@]}"
        docker images --quiet "kvstore-chaos-$$-*")" ]
}
refused=$("${chaos[@]}" --nodes 5 2>&1) && expect refused "$refused"
[[ $refused == *"docker-compose.yml has 3"* ]]
sed "/^volumes:/,\$s/^  n1:/& {name: ${COMPOSE_PROJECT_NAME}_n1}/" docker-compose.yml >named.yml
outside "${chaos[@]}" --compose named.yml --duration 5 --rate 100 --workload register,counter \
    --report "$scratch/chaos" | tee "$scratch/chaos.out"
grep -q '^  faults: .* leader-kill' "$scratch/chaos.out"
for node in n1 n2 n3; do grep -q "$node" "$scratch/chaos/logs/$node.log"; done
chaos_is_gone
say "killing kvstore chaos"
"${chaos[@]}" --report "$scratch/killed" &
chaos_runs() { [ -n "$(docker ps "${of_chaos[@]}" --filter label=release=chaos)" ]; }
await chaos_runs
kill -KILL $!
await chaos_is_gone
expect "$own_before" "$(own)"
release new

# What is sent to the old addresses must end in an empty network, and not leave this machine.
after_down() { docker network create --internal --subnet "$net.0/24" "$COMPOSE_PROJECT_NAME-before"; }
follow deploying.md "Recreate containers" after_down
expect Oldenburg "$(kvstore get city)"
expect "$keys" "$(kvstore count)"
expect "$all" "$(running)"

follow deploying.md TLS
refused=$(env -u KVSTORE_TLS_CA "$kvstore" get city --timeout 2 2>&1) && expect refused "$refused"
await redis_accepts 'SET city Varel'
expect Varel "$(kvstore get redis/0/city)"
await http /v1/kv/river

say "bringing a deleted prefix back"
await in_backup history redis/0/city
in_backup delete-range --prefix meanwhile/ --yes
since=$(in_backup history --prefix meanwhile/ --summary --limit 1 | cut -f 1)
in_backup undo --prefix meanwhile/ --since "$since" --yes
expect "$(cat "$scratch/written")" "$(in_backup count --prefix meanwhile/)"

follow deploying.md "Back up a new cluster"
await in_backup history greeting
expect "archive archive-2" "$(compose exec backup ls /var/lib/kvstore/data | xargs)"

follow deploying.md "Add nodes" # in the place of the removed one
await has_its_share more-2

say "removing the container of more-1"
docker rm --force "$(docker ps --quiet "${of_project[@]}" --filter 'name=more[-_]1$')"
compose up -d more
await is_member more-3
follow deploying.md "Replace a removed container"
expect "more-1 more-2 n1 n2 n3" "$(kvstore nodes | grep -v silent | cut -d ' ' -f 1 | sort | xargs)"

follow deploying.md "Delete everything"
expect "" "$(docker ps --all --quiet "${of_project[@]}"; docker volume ls --quiet "${of_project[@]}")"
say "the compose cluster holds"

say "running chaos beside a user's project, and a node on a hidden volume"
sample='hidden_volume or compose2 and (scaling_up or without_a_build or another_service or only_the_image)'
sample+=' or down-compose2 and (passes or fails or building-ctrl_c] or paused-killed)'
(cd "$checkout" && "${kvstore%/*}/python" -m pytest tests/docker -m chaos -k "$sample")
