// Makes calls at given times, whether or not earlier ones have ended. See scale_out/callers.py.
package main

import (
	"context"
	"errors"
	"math/rand"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/etcdserver/api/v3rpc/rpctypes"
	"google.golang.org/grpc/status"
)

// The failure of a call that had not sent a write.
type unwritten struct{ error }

func (u unwritten) Unwrap() error { return u.error }

// Lets the concurrent calls of one caller draw their keys.
type lockedSource struct {
	rand.Source
	lock sync.Mutex
}

func (s *lockedSource) Int63() int64 {
	s.lock.Lock()
	defer s.lock.Unlock()
	return s.Source.Int63()
}

// Starts one of `calls` at each time. Returns the fields of a Call of callers.py for each.
func (p *plan) offer(calls []call, dueS []float64) [][]interface{} {
	started := time.Now()
	ended := make([][]interface{}, len(dueS))
	var group sync.WaitGroup
	for number, due := range dueS {
		time.Sleep(time.Until(started.Add(time.Duration(due * float64(time.Second)))))
		group.Add(1)
		go func(number int, call call) {
			defer group.Done()
			beganS := time.Since(started).Seconds()
			ctx, cancel := context.WithTimeout(context.Background(), p.timeout)
			defer cancel()
			err := call(ctx)
			endedS := time.Since(started).Seconds()
			ended[number] = []interface{}{dueS[number], beganS, endedS, kindOf(err), isUnknown(err)}
		}(number, calls[rand.Intn(len(calls))])
	}
	group.Wait()
	return ended
}

func kindOf(err error) string {
	var refusal rpctypes.EtcdError
	switch {
	case err == nil:
		return ""
	case errors.Is(err, context.DeadlineExceeded):
		return "DeadlineExceeded"
	case errors.As(err, &refusal):
		return strings.TrimPrefix(refusal.Error(), "etcdserver: ")
	case errors.Unwrap(err) != nil:
		return kindOf(errors.Unwrap(err))
	}
	return status.Code(err).String()
}

// Whether a failed call may have been applied. etcd refuses "too many requests" before its log.
func isUnknown(err error) bool {
	return err != nil && !errors.As(err, &unwritten{}) && !errors.Is(err, rpctypes.ErrTooManyRequests)
}
