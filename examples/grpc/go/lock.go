package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"recipes/pb"
)

var ErrLockLost = errors.New("the lock is lost")

// Follows 8 random bytes in the value of a lock, so that `kvstore locks` and exports know it as one.
const lockMark = "\xfflck\x00id:"

type Lock struct {
	Fence *pb.Fence // pass it with each write, to keys with the lock's hash tag
	owner []byte
	ttlMs uint64
}

// Acquire waits for the lock key.
func Acquire(ctx context.Context, kv *Connection, key []byte, ttlMs uint64) (Lock, error) {
	owner := make([]byte, 8)
	if _, err := rand.Read(owner); err != nil {
		return Lock{}, err
	}
	owner = append(owner, lockMark...)
	// Read the owner in both branches: a retry may find the lock that its first attempt took.
	get := &pb.Operation{Operation: &pb.Operation_Get{Get: &pb.GetRequest{Key: key}}}
	request := &pb.TransactionRequest{
		Compare:   isAbsent(key),
		Then:      []*pb.Operation{put(&pb.PutRequest{Key: key, Value: owner, TtlMs: &ttlMs}), get},
		Otherwise: []*pb.Operation{get},
	}
	for ; ; pause() {
		var response *pb.TransactionResponse
		err := kv.retry(ctx, func(ctx context.Context) (err error) {
			response, err = kv.Transaction(ctx, request)
			return err
		})
		if err != nil {
			return Lock{}, err
		}
		record := response.Results[len(response.Results)-1].GetGet().Record
		if bytes.Equal(record.Value, owner) {
			lock := Lock{&pb.Fence{Lock: key, Token: record.CreateRevision}, owner, ttlMs}
			// Former holders can write until the partition has seen the new token, so renew at once.
			if err := lock.Renew(ctx, kv); err != ErrLockLost {
				return lock, err
			}
		}
	}
}

// Renew restarts the TTL, or returns ErrLockLost.
func (l Lock) Renew(ctx context.Context, kv *Connection) error {
	request := &pb.TouchRequest{Key: l.Fence.Lock, TtlMs: &l.ttlMs, IfValue: l.owner, Fence: l.Fence}
	var response *pb.TouchResponse
	var trailer metadata.MD
	err := kv.retry(ctx, func(ctx context.Context) (err error) {
		response, err = kv.Touch(ctx, request, grpc.Trailer(&trailer))
		return err
	})
	if isLost(trailer) || err == nil && !response.Touched {
		return ErrLockLost
	}
	return err
}

// Release frees the lock, unless it is already lost.
func (l Lock) Release(ctx context.Context, kv *Connection) error {
	return kv.retry(ctx, func(ctx context.Context) error {
		var trailer metadata.MD
		_, err := kv.Delete(ctx, &pb.DeleteRequest{Key: l.Fence.Lock, IfValue: l.owner}, grpc.Trailer(&trailer))
		if isLost(trailer) {
			return nil
		}
		return err
	})
}

func isLost(trailer metadata.MD) bool {
	reason := trailer.Get("kvstore-reason")
	return len(reason) > 0 && (reason[0] == "fenced" || reason[0] == "condition-failed")
}
