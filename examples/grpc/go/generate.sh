#!/bin/sh
# Generates the package recipes/pb in ./pb. Needs protoc, protoc-gen-go and protoc-gen-go-grpc.
options=module=recipes,Mkvstore/v1/kv.proto=recipes/pb,Mkvstore/v1/map.proto=recipes/pb
exec protoc -I "$(dirname "$0")/../../../proto" --go_out="$options:." --go-grpc_out="$options:." \
    kvstore/v1/kv.proto kvstore/v1/map.proto
