package main

import (
	"context"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"recipes/pb"
)

// WriteOnce applies writes once, however often this program, a library or a proxy repeats the
// request. id is a key that names the operation. After an error, call again with the same id.
// fence may be nil.
func WriteOnce(ctx context.Context, kv *Connection, id []byte, fence *pb.Fence, writes ...*pb.Operation) error {
	ttlMs := uint64(3_600_000) // must outlast all retries
	request := &pb.TransactionRequest{
		Compare: isAbsent(id),
		Then:    append([]*pb.Operation{put(&pb.PutRequest{Key: id, TtlMs: &ttlMs})}, writes...),
		Fence:   fence,
	}
	var trailer metadata.MD
	err := kv.retry(ctx, func(ctx context.Context) error {
		// If the comparison fails, an earlier attempt was applied: that is a success too.
		_, err := kv.Transaction(ctx, request, grpc.Trailer(&trailer))
		return err
	})
	if isLost(trailer) {
		return ErrLockLost
	}
	return err
}
