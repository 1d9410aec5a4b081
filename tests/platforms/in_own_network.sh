#!/bin/sh
# Usage: in_own_network.sh COMMAND...
#
# Runs a command in a new network namespace, where the README's ports are free. Its sockets have large
# buffers, because Wine, unlike Windows, may send only a part of a write, which crashes gRPC's servers.
exec unshare --map-root-user --net sh -ec '
    ip link set lo up
    echo 4096 268435456 268435456 >/proc/sys/net/ipv4/tcp_wmem
    exec "$@"' - "$@"
