package main

import (
	"bytes"
	"context"
	"fmt"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"recipes/pb"
)

// WriteOnce applies writes once, however often this program, a library or a proxy repeats the
// request. id is a key that names the operation. After an error, call again with the same id.
// fence may be nil. Otherwise the keys need the hash tag of its lock.
func WriteOnce(ctx context.Context, kv *Connection, id []byte, fence *pb.Fence, writes ...*pb.Operation) error {
	ttlMs := uint64(3_600_000) // must outlast all retries
	request := &pb.TransactionRequest{
		Compare: isAbsent(id),
		Then:    append([]*pb.Operation{put(&pb.PutRequest{Key: id, TtlMs: &ttlMs})}, writes...),
		Fence:   fence,
	}
	if fence != nil && !protects(fence, request.Then) {
		return fmt.Errorf("a fenced write needs the hash tag of its lock: {%s}", hashTag(fence.Lock))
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

// protects reports whether one of the writes is in the lock's partition, the only one that learns
// of a new holder at once. A transaction fails as a whole, so that write protects the others.
func protects(fence *pb.Fence, writes []*pb.Operation) bool {
	for _, w := range writes {
		for _, key := range [][]byte{
			w.GetPut().GetKey(), w.GetDelete().GetKey(), w.GetIncrement().GetKey(),
			w.GetAppend().GetKey(), w.GetTouch().GetKey(),
		} {
			if bytes.Equal(hashTag(key), hashTag(fence.Lock)) {
				return true
			}
		}
	}
	return false
}

func hashTag(key []byte) []byte {
	_, rest, _ := bytes.Cut(key, []byte("{"))
	if tag, _, found := bytes.Cut(rest, []byte("}")); found && len(tag) > 0 {
		return tag
	}
	return key
}
