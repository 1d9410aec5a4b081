#!/bin/sh
# Checks that the kvstore in PATH is the compiled build, and that a node of it serves a put and a get.
set -eu
unset KVSTORE_DATA_DIR KVSTORE_LISTEN # the image sets them for its own node
kvstore --version | grep compiled
folder=$(mktemp -d)
trap 'kvstore local down --data-dir "$folder" --delete-data' EXIT
KVSTORE_ENDPOINTS=$(kvstore local up --nodes 1 --base-port 0 --data-dir "$folder")
export KVSTORE_ENDPOINTS KVSTORE_TIMEOUT=60
kvstore put greeting hello
test "$(kvstore get greeting)" = hello
