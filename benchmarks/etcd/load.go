// A client process that loads etcd, kvstore or Valkey with goroutines that each await their call.
// Uses the same JSON lines, keys and latency buckets as kvstore.proof.bench.processes: it prints
// "ready" once connected, starts when it reads "go", prints its outcome, and exits with its input.
// If it reads a JSON array of times instead of "go", it makes a call at each (arrivals.go).
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"math/bits"
	"math/rand"
	"os"
	"reflect"
	"strconv"
	"strings"
	"sync"
	"time"
)

// As in kvstore/proof/bench/outcome.py, the 8 highest bits of a latency select its bucket.
const bucketBits = 7

// etcd allows 128 operations in a transaction.
const loadBatch = 128

type histogram struct {
	counts []uint64
	count  uint64
	maxNs  uint64
}

func newHistogram() *histogram {
	return &histogram{counts: make([]uint64, (64-bucketBits+1)<<bucketBits)}
}

func (h *histogram) record(latencyNs uint64) {
	bucket := latencyNs
	if shift := bits.Len64(latencyNs) - bucketBits - 1; shift >= 0 {
		bucket = uint64(shift)<<bucketBits + latencyNs>>uint(shift)
	}
	h.counts[bucket]++
	h.count++
	if latencyNs > h.maxNs {
		h.maxNs = latencyNs
	}
}

func (h *histogram) add(other *histogram) {
	for bucket, times := range other.counts {
		h.counts[bucket] += times
	}
	h.count += other.count
	if other.maxNs > h.maxNs {
		h.maxNs = other.maxNs
	}
}

func (h *histogram) wire() map[string]interface{} {
	buckets := map[string]uint64{}
	for bucket, times := range h.counts {
		if times > 0 {
			buckets[strconv.Itoa(bucket)] = times
		}
	}
	return map[string]interface{}{"buckets": buckets, "max_ns": h.maxNs}
}

type plan struct {
	op                                 string
	callers, keys, valueBytes, txnPuts int
	seconds, warmUp, rate              float64
	timeout                            time.Duration
	seed                               int64
}

// The latencies, throughput and failures of one caller.
type seen struct {
	latencies *histogram
	perSecond []uint64
	failures  map[string]uint64
}

func (p *plan) newSeen() *seen {
	return &seen{newHistogram(), make([]uint64, int(p.seconds)+2), map[string]uint64{}}
}

func keyOf(number int) string { return fmt.Sprintf("bench/%08d", number) }

type call func(context.Context) error

// Returns the call that the caller with the given number repeats.
func (p *plan) newCall(c store, number int) call {
	r := rand.New(&lockedSource{Source: rand.NewSource(p.seed + int64(number))})
	value := p.value(r) // equal values would compress to almost nothing
	switch p.op {
	case "put":
		return func(ctx context.Context) error { return c.put(ctx, keyOf(r.Intn(p.keys)), value) }
	case "get":
		return func(ctx context.Context) error { return c.get(ctx, keyOf(r.Intn(p.keys))) }
	case "txn":
		return func(ctx context.Context) error {
			chosen := map[string]bool{}
			for len(chosen) < p.txnPuts {
				chosen[keyOf(r.Intn(p.keys))] = true
			}
			return c.(etcd).putAll(ctx, chosen, value)
		}
	}
	own := fmt.Sprintf("%s/%d/", p.op, number)
	caller := everyday{etcd: c.(etcd), plan: p, random: r, value: value, own: own}
	if err := caller.prepare(context.Background()); err != nil {
		die(err)
	}
	return caller.call
}

func (p *plan) value(r *rand.Rand) string {
	bytes := make([]byte, p.valueBytes)
	r.Read(bytes)
	return string(bytes)
}

func (p *plan) caller(call call, number int, started time.Time) *seen {
	saw := p.newSeen()
	from := started.Add(time.Duration(p.warmUp * float64(time.Second)))
	end := from.Add(time.Duration(p.seconds * float64(time.Second)))
	for calls := float64(number); ; calls += float64(p.callers) {
		asked := time.Now()
		if p.rate > 0 && asked.Before(end) { // an open loop: latency counts from when the call is due
			asked = started.Add(time.Duration(calls / p.rate * float64(time.Second)))
			time.Sleep(time.Until(asked))
		}
		if !asked.Before(end) {
			return saw
		}
		ctx, cancel := context.WithTimeout(context.Background(), p.timeout)
		err := call(ctx)
		cancel()
		done := time.Now()
		if done.Before(from) {
			continue
		}
		if err != nil { // also after the end, because a timeout can outlast the run
			saw.failures[reflect.TypeOf(err).String()]++
			continue
		}
		// Valkey's last writes may take a second, because no later write makes a replica report.
		if done.After(end) && p.rate == 0 {
			continue
		}
		saw.latencies.record(uint64(done.Sub(asked).Nanoseconds()))
		second := int(done.Sub(from) / time.Second)
		if second >= len(saw.perSecond) {
			second = len(saw.perSecond) - 1
		}
		saw.perSecond[second]++
	}
}

func (p *plan) run(calls []call) map[string]interface{} {
	started := time.Now()
	all := make([]*seen, p.callers)
	var group sync.WaitGroup
	for number := 0; number < p.callers; number++ {
		group.Add(1)
		go func(number int) {
			defer group.Done()
			all[number] = p.caller(calls[number], number, started)
		}(number)
	}
	group.Wait()
	together := p.newSeen()
	for _, each := range all {
		together.latencies.add(each.latencies)
		for second, calls := range each.perSecond {
			together.perSecond[second] += calls
		}
		for kind, times := range each.failures {
			together.failures[kind] += times
		}
	}
	kind, batch := "update", 1
	if p.op == "get" {
		kind = "read"
	} else if p.op == "txn" {
		kind, batch = "batch", p.txnPuts
	}
	return map[string]interface{}{
		"kinds":      map[string]interface{}{kind: together.latencies.wire()},
		"per_second": together.perSecond,
		"failures":   together.failures,
		"overdue":    0,
		"elapsed_s":  p.seconds,
		"batch":      batch,
	}
}

// Makes all calls at once, so that a short run does not measure the start of this process.
func callOnce(calls []call) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	results := make(chan error)
	for _, each := range calls {
		go func(call call) { results <- call(ctx) }(each)
	}
	for range calls {
		if err := <-results; err != nil {
			die(err)
		}
	}
}

// Puts every key, with all of `clients` at once.
func load(clients []store, keys int, value string) {
	var group sync.WaitGroup
	for first, c := range clients {
		group.Add(1)
		go func(first int, c store) {
			defer group.Done()
			for number := first * loadBatch; number < keys; number += len(clients) * loadBatch {
				batch := map[string]bool{}
				for next := number; next < keys && next < number+loadBatch; next++ {
					batch[keyOf(next)] = true
				}
				if err := putEach(c, batch, value); err != nil {
					die(err)
				}
			}
		}(first, c)
	}
	group.Wait()
}

func putEach(c store, keys map[string]bool, value string) error {
	if batching, ok := c.(etcd); ok {
		return batching.putAll(context.Background(), keys, value)
	}
	if server, ok := c.(valkey); ok { // without WAITAOF, which can take a lone caller a second
		command := []string{"MSET"}
		for key := range keys {
			command = append(command, key, value)
		}
		return server.pipeline(context.Background(), command)
	}
	for key := range keys {
		if err := c.put(context.Background(), key, value); err != nil {
			return err
		}
	}
	return nil
}

func die(err error) {
	fmt.Fprintln(os.Stderr, "load:", err)
	os.Exit(1)
}

func main() {
	var p plan
	name := flag.String("store", "etcd", "etcd, kvstore or valkey")
	endpoints := flag.String("endpoints", "", "comma-separated")
	flag.StringVar(&p.op, "op", "put", "put or get; for etcd also txn (of puts), or see everyday.go")
	flag.IntVar(&p.callers, "callers", 1, "goroutines that each await their call")
	connections := flag.Int("connections", 4, "clients that the callers share")
	flag.Float64Var(&p.seconds, "seconds", 5, "how long to measure")
	flag.Float64Var(&p.warmUp, "warm-up", 1, "seconds of the same load before that")
	flag.Float64Var(&p.rate, "rate", 0, "calls per second of all callers; 0: as many as possible")
	flag.IntVar(&p.keys, "keys", 10000, "bench/00000000 and on")
	flag.IntVar(&p.valueBytes, "value-bytes", 256, "size of a value")
	flag.IntVar(&p.txnPuts, "txn-puts", 64, "puts in one transaction")
	flag.DurationVar(&p.timeout, "timeout", 5*time.Second, "timeout of one call")
	flag.Int64Var(&p.seed, "seed", 0, "seed for choosing keys")
	preload := flag.Bool("load", false, "put every key first")
	flag.Parse()
	if size, isLarge := largeValues[p.op]; isLarge {
		p.valueBytes = size
	}

	var clients []store
	for len(clients) < *connections && len(clients) < p.callers {
		c, err := connect(*name, strings.Split(*endpoints, ","), len(clients))
		if err != nil {
			die(err)
		}
		if err := c.get(context.Background(), "bench"); err != nil { // connects
			die(err)
		}
		clients = append(clients, c)
	}
	if *preload {
		load(clients, p.keys, p.value(rand.New(rand.NewSource(p.seed))))
	}
	calls := make([]call, p.callers)
	for number := range calls {
		calls[number] = p.newCall(clients[number%len(clients)], number)
	}
	if !*preload {
		callOnce(calls)
	}
	out, in := json.NewEncoder(os.Stdout), bufio.NewReader(os.Stdin)
	out.Encode(map[string]bool{"ready": true})
	var dueS []float64
	if line, _ := in.ReadString('\n'); line == "go\n" {
		out.Encode(map[string]interface{}{"outcome": p.run(calls)})
	} else if json.Unmarshal([]byte(line), &dueS) == nil {
		out.Encode(map[string]interface{}{"calls": p.offer(calls, dueS)})
	} else {
		return // the parent process has exited
	}
	in.ReadString('\n')
}
