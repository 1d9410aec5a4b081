package main

import (
	"context"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"recipes/pb"
)

// Follow calls publish with all keys under prefix: once they are loaded, and after changes.
// publish must copy what other goroutines will read.
func Follow(ctx context.Context, kv *Connection, prefix []byte, publish func(map[string]string)) error {
	values, cursor, isLoaded := map[string]string{}, "", false
	watch := func() error {
		// A gRPC proxy answers keepalive pings itself, so only the deadline leaves a node that hangs.
		ctx, cancel := context.WithTimeout(ctx, time.Minute)
		defer cancel()
		stream, err := kv.Watch(ctx, &pb.WatchRequest{Prefix: prefix, Cursor: cursor, Snapshot: true})
		if err != nil {
			return err
		}
		for {
			response, err := stream.Recv()
			if err != nil {
				return err
			}
			for _, change := range response.Changes {
				if change.Kind == pb.KeyChange_KIND_PUT {
					values[string(change.Key)] = string(change.Value)
				} else {
					delete(values, string(change.Key))
				}
			}
			cursor = response.Cursor
			if isLoaded && len(response.Changes) > 0 || !isLoaded && response.SnapshotComplete {
				isLoaded = true
				publish(values)
			}
		}
	}
	for {
		if err := watch(); status.Code(err) == codes.OutOfRange {
			// After a lost history, load into a new map: keys may have been deleted meanwhile.
			values, cursor, isLoaded = map[string]string{}, "", false
		} else if err = kv.recoverFrom(ctx, err); err != nil {
			return err
		}
	}
}
