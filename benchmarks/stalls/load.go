// A light load on etcd, through etcd's own client. See load.py, which does the same to kvstore.
//
// etcd's client does not repeat a call that a leader has dropped. So an attempt has 250 ms, a failed
// one is repeated at once, and a call lasts until it succeeds.
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"log"
	"math/rand"
	"os"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/clientv3"
	"go.uber.org/zap"
)

const (
	keys       = 20000
	valueBytes = 256
	callers    = 8
	pause      = 20 * time.Millisecond
	attempt    = 250 * time.Millisecond
)

type load struct {
	client  *clientv3.Client
	lock    sync.Mutex
	longest time.Duration
	began   [callers]time.Time
}

func key(number int) string { return fmt.Sprintf("bench/%08d", number) }

func put(number int) clientv3.Op {
	value := make([]byte, valueBytes)
	rand.Read(value)
	return clientv3.OpPut(key(number), string(value))
}

func (l *load) repeat(op clientv3.Op, timeout time.Duration) {
	for {
		ctx, cancel := context.WithTimeout(context.Background(), timeout)
		_, err := l.client.Do(ctx, op)
		cancel()
		if err == nil {
			return
		}
	}
}

// note must be called with the lock held.
func (l *load) note(began time.Time) {
	if !began.IsZero() && time.Since(began) > l.longest {
		l.longest = time.Since(began)
	}
}

func (l *load) keepCalling(caller int) {
	for {
		op := clientv3.OpGet(key(rand.Intn(keys)))
		if rand.Intn(2) == 0 {
			op = put(rand.Intn(keys))
		}
		l.lock.Lock()
		l.began[caller] = time.Now()
		l.lock.Unlock()
		l.repeat(op, attempt)
		l.lock.Lock()
		l.note(l.began[caller])
		l.began[caller] = time.Time{}
		l.lock.Unlock()
		time.Sleep(pause)
	}
}

// take returns the longest call since the last time, including the calls that still wait.
func (l *load) take() time.Duration {
	l.lock.Lock()
	defer l.lock.Unlock()
	for _, began := range l.began {
		l.note(began)
	}
	longest := l.longest
	l.longest = 0
	return longest
}

func main() {
	out, in := json.NewEncoder(os.Stdout), bufio.NewScanner(os.Stdin)
	var plan struct{ Address string }
	in.Scan()
	if err := json.Unmarshal(in.Bytes(), &plan); err != nil {
		log.Fatal(err)
	}
	quiet := zap.NewProductionConfig()
	quiet.Level.SetLevel(zap.FatalLevel) // It would log every failed attempt.
	client, err := clientv3.New(clientv3.Config{
		Endpoints: strings.Split(plan.Address, ","),
		LogConfig: &quiet,
	})
	if err != nil {
		log.Fatal(err)
	}
	l := load{client: client}
	for first := 0; first < keys; first += 100 {
		var puts []clientv3.Op
		for number := first; number < first+100; number++ {
			puts = append(puts, put(number))
		}
		l.repeat(clientv3.OpTxn(nil, puts, nil), 5*time.Second)
	}
	for caller := 0; caller < callers; caller++ {
		go l.keepCalling(caller)
	}
	time.Sleep(time.Second)
	out.Encode(map[string]bool{"ready": true})
	for in.Scan() {
		out.Encode(map[string]float64{"longest_s": l.take().Seconds(), "failed": 0})
	}
}
