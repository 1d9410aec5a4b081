package main

import (
	"context"
	"math/rand"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/status"

	"recipes/pb"
)

// A Connection moves on to the next endpoint after a failure. Use one for each goroutine.
type Connection struct {
	pb.KVClient
	channel   *grpc.ClientConn
	endpoints []string
	dials     int
}

// connect always opens a new connection, which lets a TCP proxy pick another node.
func (kv *Connection) connect() (err error) {
	if kv.channel != nil {
		kv.channel.Close()
	}
	kv.channel, err = grpc.Dial(kv.endpoints[kv.dials%len(kv.endpoints)], grpc.WithInsecure(),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second, Timeout: 3 * time.Second}),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(64<<20)))
	kv.KVClient = pb.NewKVClient(kv.channel)
	kv.dials++
	return err
}

// recoverFrom prepares a retry, or returns err if no retry can help.
func (kv *Connection) recoverFrom(ctx context.Context, err error) error {
	switch status.Code(err) {
	case codes.Unavailable, codes.DeadlineExceeded, codes.ResourceExhausted,
		codes.Internal, codes.Canceled, codes.Unknown,
		codes.Aborted: // a conflict, which lasts for seconds if a node dies in the middle of a transaction
		if ctx.Err() == nil {
			pause()
			return kv.connect()
		}
	}
	return err
}

// retry repeats a call for up to a minute. The request must be safe to apply twice.
func (kv *Connection) retry(ctx context.Context, call func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	for {
		attempt, cancel := context.WithTimeout(ctx, 3*time.Second)
		err := call(attempt)
		cancel()
		if err == nil {
			return nil
		}
		if err = kv.recoverFrom(ctx, err); err != nil {
			return err
		}
	}
}

func pause() {
	time.Sleep(time.Duration(50+rand.Intn(200)) * time.Millisecond)
}

func isAbsent(key []byte) []*pb.Comparison {
	return []*pb.Comparison{{
		Key:      key,
		Subject:  pb.Comparison_SUBJECT_VERSION,
		Relation: pb.Comparison_RELATION_EQUAL,
		Operand:  &pb.Comparison_Number{Number: 0},
	}}
}

func put(request *pb.PutRequest) *pb.Operation {
	return &pb.Operation{Operation: &pb.Operation_Put{Put: request}}
}
