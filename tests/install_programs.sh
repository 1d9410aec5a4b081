#!/usr/bin/env bash
# Installs the programs without which some tests skip: Helm, SeaweedFS, OpenTofu, Prometheus, nginx,
# HAProxy, Redis, BullMQ, node-redis, gRPC for Node.js and Go, a Node.js proxy, a browser, curl, wget,
# ccache, mkfs for power cuts, Spin, and the programs that build hosts from network namespaces. Also
# Clang, which builds the tests' wheel faster.
#
# The first three come from conda-forge, through micromamba, and Node.js packages from npm. They
# go into build/programs and build/node. The others take root on a Debian. Where that is not possible
# or does not work, the script says so, and why. It never fails, so nothing fails because of it.
set -uo pipefail

programs=$(cd "$(dirname "$0")/.." && pwd)/build/programs
from_conda_forge() { # PROGRAM PACKAGE
    local action=create said
    command -v "$1" >/dev/null || [ -x "$programs/bin/$1" ] && return
    if ! command -v micromamba >/dev/null; then
        echo "SKIPPED: tests that need $1: there is no micromamba to install it"
        return
    fi
    echo "-- installing $1"
    [ -d "$programs/conda-meta" ] && action=install
    said=$(timeout 300 micromamba "$action" --yes --quiet --prefix "$programs" \
        --override-channels --channel conda-forge "$2" 2>&1 </dev/null) ||
        echo "SKIPPED: tests that need $1: could not be installed: $(tail -n 1 <<<"$said")"
}
from_conda_forge helm kubernetes-helm
from_conda_forge weed seaweedfs
from_conda_forge tofu opentofu

node=${programs%/*}/node
if ! command -v npm >/dev/null; then
    echo "SKIPPED: tests that need BullMQ, node-redis, grpc-js or http-proxy: there is no npm to install it"
elif [ ! -d "$node/node_modules/bullmq" ] || [ ! -d "$node/node_modules/@grpc/grpc-js" ] ||
    [ ! -d "$node/node_modules/compression" ] || [ ! -d "$node/node_modules/@redis/client" ]; then
    echo "-- installing BullMQ, node-redis, grpc-js and http-proxy"
    said=$(timeout 300 npm install --prefix "$node" --no-save --ignore-scripts --no-audit \
        bullmq@6.9.14 ioredis@6.2.0 @grpc/grpc-js@1.14.7 @grpc/proto-loader@0.8.1 \
        compression@1.8.2 http-proxy@1.18.1 @redis/client@6.4.0 2>&1 </dev/null) ||
        echo "SKIPPED: tests that need BullMQ, node-redis, grpc-js or http-proxy: could not be installed: $(tail -n 1 <<<"$said")"
fi

missing=()
# Debian's packages have the same names.
for program in prometheus chromium nginx haproxy redis-server ccache clang curl wget spin protoc-gen-go-grpc; do
    command -v "$program" >/dev/null || [ -x "/usr/sbin/$program" ] || missing+=("$program")
done
for pair in ip:iproute2 iptables:iptables vde_switch:vde-switch wirefilter:vde-wirefilter \
    go:golang-go protoc:protobuf-compiler mkfs.ext4:e2fsprogs mkfs.xfs:xfsprogs; do
    command -v "${pair%:*}" >/dev/null || missing+=("${pair#*:}")
done
# etcd's Go libraries replace the plugin with version 1.3, which has no optional fields or --version.
protoc-gen-go --version >/dev/null 2>&1 </dev/null ||
    missing+=(protoc-gen-go golang-github-golang-protobuf-1-5-dev)
[ -e /usr/lib/nginx/modules/ngx_stream_module.so ] || missing+=(libnginx-mod-stream)
[ -d /usr/share/gocode/src/google.golang.org/grpc ] ||
    missing+=(golang-google-grpc-dev golang-github-golang-protobuf-1-5-dev)
[ "${#missing[@]}" -gt 0 ] || exit 0

give_up() {
    echo "SKIPPED: tests that need ${missing[*]}: $*"
    exit 0
}
command -v apt-get >/dev/null || give_up "there is no apt-get to install it"
[ "$(id -u)" -eq 0 ] || give_up "only root can install it"

echo "-- installing ${missing[*]}"
log=$(mktemp)
trap 'rm -f "$log"' EXIT
# In runlevel 1, packages do not start their services.
export DEBIAN_FRONTEND=noninteractive RUNLEVEL=1
(timeout 120 apt-get update &&
    timeout 600 apt-get install --yes --no-install-recommends "${missing[@]}") \
    >"$log" 2>&1 </dev/null || give_up "could not be installed: $(tail -n 1 "$log")"
