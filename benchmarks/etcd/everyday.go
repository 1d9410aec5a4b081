// The calls of blocking_load.py other than get and put, as a program for etcd would make them.
package main

import (
	"context"
	"fmt"
	"math/rand"
	"strconv"

	"go.etcd.io/etcd/clientv3"
	"go.etcd.io/etcd/clientv3/concurrency"
)

const (
	ownKeys  = 12 // of each caller, for large values, TTLs and watches
	counters = 10000
)

var largeValues = map[string]int{"get-16k": 16 << 10, "put-16k": 16 << 10, "put-256k": 256 << 10}

// One caller of etcd. `own` is the prefix of the keys that no other caller uses.
type everyday struct {
	etcd
	*plan
	random     *rand.Rand
	value, own string
	session    *concurrency.Session
	changes    clientv3.WatchChan
}

// Sets up what the call needs.
func (e *everyday) prepare(ctx context.Context) (err error) {
	switch e.op {
	case "lock", "lock-one":
		e.session, err = concurrency.NewSession(e.client)
	case "watch":
		e.changes = e.client.Watch(ctx, e.own, clientv3.WithPrefix(), clientv3.WithCreatedNotify())
		err = e.awaitChange()
	case "get-16k":
		_, err = e.client.Txn(ctx).
			If(clientv3.Compare(clientv3.Version(e.ownKey()), "=", 0)).
			Then(e.putsBelow(e.own, ownKeys)...).Commit()
	}
	return err
}

func (e *everyday) call(ctx context.Context) error {
	switch e.op {
	case "get-16k":
		return e.read(ctx, 1, e.ownKey())
	case "get-20":
		return e.onTwentyKeys(ctx, func(key string) clientv3.Op { return clientv3.OpGet(key) })
	case "list-10":
		return e.read(ctx, 10, e.prefix(1), clientv3.WithPrefix())
	case "list-or-put":
		if e.random.Intn(2) == 0 {
			return e.put(ctx, keyOf(e.random.Intn(e.keys)), e.value)
		}
		return e.read(ctx, 10, e.prefix(1), clientv3.WithPrefix())
	case "page-50":
		start := keyOf(e.random.Intn(e.keys - 50))
		return e.read(ctx, 50, start, clientv3.WithRange(keyOf(e.keys)), clientv3.WithLimit(50))
	case "list-1000":
		return e.read(ctx, 1000, e.prefix(3), clientv3.WithPrefix())
	case "count-1000":
		return e.count(ctx)
	case "connect":
		return e.connect(ctx)
	case "update":
		return e.increment(ctx, e.counter("a/"))
	case "transfer":
		return e.increment(ctx, e.counter("a/"), e.counter("b/"))
	case "lock":
		return e.lock(ctx, e.own)
	case "lock-one":
		return e.lock(ctx, "lock-one")
	case "watch":
		if err := e.put(ctx, e.ownKey(), e.value); err != nil {
			return err
		}
		return e.awaitChange()
	case "put-ttl":
		return e.putWithTTL(ctx)
	case "fill-clear-10":
		return e.fillAndClear(ctx)
	case "put-20":
		return e.onTwentyKeys(ctx, func(key string) clientv3.Op { return clientv3.OpPut(key, e.value) })
	case "put-16k", "put-256k":
		return e.put(ctx, e.ownKey(), e.value)
	}
	return fmt.Errorf("there is no op %q", e.op)
}

func (e *everyday) ownKey() string { return e.own + strconv.Itoa(e.random.Intn(ownKeys)) }

func (e *everyday) counter(prefix string) string {
	return prefix + strconv.Itoa(e.random.Intn(counters))
}

// Returns a prefix of 10^digits keys.
func (e *everyday) prefix(digits int) string {
	key := keyOf(e.random.Intn(e.keys / 1000 * 1000))
	return key[:len(key)-digits]
}

func (e *everyday) putsBelow(prefix string, count int) (puts []clientv3.Op) {
	for number := 0; number < count; number++ {
		puts = append(puts, clientv3.OpPut(prefix+strconv.Itoa(number), e.value))
	}
	return puts
}

func (e *everyday) read(ctx context.Context, rows int, key string, options ...clientv3.OpOption) error {
	response, err := e.client.Get(ctx, key, options...)
	if err != nil {
		return unwritten{err}
	}
	expect(rows, len(response.Kvs))
	return nil
}

func (e *everyday) count(ctx context.Context) error {
	response, err := e.client.Get(ctx, e.prefix(3), clientv3.WithPrefix(), clientv3.WithCountOnly())
	if err == nil {
		expect(1000, int(response.Count))
	}
	return err
}

func (e *everyday) onTwentyKeys(ctx context.Context, op func(key string) clientv3.Op) error {
	ops := make([]clientv3.Op, 20)
	first := e.random.Intn(e.keys - len(ops))
	for index := range ops {
		ops[index] = op(keyOf(first + index))
	}
	_, err := e.client.Txn(ctx).Then(ops...).Commit()
	return err
}

func (e *everyday) connect(ctx context.Context) error {
	client, err := clientv3.New(clientv3.Config{Endpoints: e.client.Endpoints()})
	if err != nil {
		return err
	}
	defer client.Close()
	return etcd{client}.get(ctx, keyOf(e.random.Intn(e.keys)))
}

// With RepeatableReads, the commit validates the reads, as in kvstore.
func (e *everyday) increment(ctx context.Context, keys ...string) error {
	isCommitting := false
	_, err := concurrency.NewSTM(e.client, func(txn concurrency.STM) error {
		isCommitting = false
		for _, key := range keys {
			counter, _ := strconv.Atoi(txn.Get(key)) // 0 if the key is missing
			txn.Put(key, strconv.Itoa(counter+1))
		}
		isCommitting = true
		return nil
	}, concurrency.WithIsolation(concurrency.RepeatableReads), concurrency.WithAbortContext(ctx))
	if err != nil && !isCommitting {
		return unwritten{err}
	}
	return err
}

func (e *everyday) lock(ctx context.Context, name string) error {
	mutex := concurrency.NewMutex(e.session, name)
	if err := mutex.Lock(ctx); err != nil {
		return err
	}
	return mutex.Unlock(ctx)
}

func (e *everyday) awaitChange() error {
	response, isOpen := <-e.changes
	if !isOpen {
		return fmt.Errorf("the watch of %s has ended", e.own)
	}
	return response.Err()
}

func (e *everyday) putWithTTL(ctx context.Context) error {
	lease, err := e.client.Grant(ctx, 7200)
	if err == nil {
		_, err = e.client.Put(ctx, e.ownKey(), e.value, clientv3.WithLease(lease.ID))
	}
	return err
}

func (e *everyday) fillAndClear(ctx context.Context) error {
	prefix := fmt.Sprintf("%s%d/", e.own, e.random.Intn(1000))
	if _, err := e.client.Txn(ctx).Then(e.putsBelow(prefix, 10)...).Commit(); err != nil {
		return err
	}
	response, err := e.client.Delete(ctx, prefix, clientv3.WithPrefix())
	if err == nil {
		expect(10, int(response.Deleted))
	}
	return err
}

func expect(size, found int) {
	if found != size {
		die(fmt.Errorf("a result has size %d instead of %d", found, size))
	}
}
