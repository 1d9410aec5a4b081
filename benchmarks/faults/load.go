// The load on etcd, through etcd's own client. See load.py, which does the same to kvstore.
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

type plan struct {
	Endpoints  string
	Seconds    float64
	TimeoutS   float64 `json:"timeout_s"`
	Keys       int
	ValueBytes int `json:"value_bytes"`
	Rate       float64
}

type load struct {
	plan
	client   *clientv3.Client
	started  time.Time
	lock     sync.Mutex
	requests [][]interface{}
}

func duration(seconds float64) time.Duration { return time.Duration(seconds * float64(time.Second)) }

func (l *load) elapsedS() float64 { return time.Since(l.started).Seconds() }

func (l *load) request(key string, isPut bool, dueS float64) bool {
	ctx, cancel := context.WithTimeout(context.Background(), duration(l.TimeoutS))
	defer cancel()
	var err error
	if isPut {
		value := make([]byte, l.ValueBytes)
		rand.Read(value)
		_, err = l.client.Put(ctx, key, string(value))
	} else {
		_, err = l.client.Get(ctx, key)
	}
	l.lock.Lock()
	defer l.lock.Unlock()
	l.requests = append(l.requests, []interface{}{dueS, l.elapsedS() - dueS, err == nil})
	return err == nil
}

func (l *load) atFixedRate() {
	var group sync.WaitGroup
	for number := 0; number < int(l.Seconds*l.Rate); number++ {
		dueS := float64(number) / l.Rate
		time.Sleep(duration(dueS - l.elapsedS()))
		group.Add(1)
		go func(number int) {
			defer group.Done()
			l.request(fmt.Sprintf("bench/%08d", number/2%l.Keys), number%2 == 0, dueS)
		}(number)
	}
	group.Wait()
}

func (l *load) inBulk() {
	for number := 0; number < l.Keys; number++ {
		go func(key string) {
			for {
				if !l.request(key, true, l.elapsedS()) {
					time.Sleep(time.Second)
				}
			}
		}(fmt.Sprintf("bulk/%d", number))
	}
	time.Sleep(duration(l.Seconds))
}

func main() {
	l := load{requests: [][]interface{}{}}
	out, in := json.NewEncoder(os.Stdout), bufio.NewReader(os.Stdin)
	line, _ := in.ReadBytes('\n')
	if err := json.Unmarshal(line, &l.plan); err != nil {
		log.Fatal(err)
	}
	quiet := zap.NewProductionConfig()
	quiet.Level.SetLevel(zap.FatalLevel) // It would log every failed request.
	var err error
	l.client, err = clientv3.New(clientv3.Config{
		Endpoints: strings.Split(l.Endpoints, ","),
		LogConfig: &quiet,
		// The defaults of etcdctl. Without pings, the client would keep using a silent node.
		DialKeepAliveTime:    2 * time.Second,
		DialKeepAliveTimeout: 6 * time.Second,
	})
	if err != nil {
		log.Fatal(err)
	}
	for number := 0; number < 100; number++ { // connects to every node
		if _, err := l.client.Get(context.Background(), fmt.Sprintf("bench/%08d", number)); err != nil {
			log.Fatal(err)
		}
	}
	out.Encode(map[string]bool{"ready": true})
	if line, _ := in.ReadString('\n'); line != "go\n" {
		return // the parent process has exited
	}
	l.started = time.Now()
	if l.Rate > 0 {
		l.atFixedRate()
	} else {
		l.inBulk()
	}
	l.lock.Lock()
	out.Encode(map[string]interface{}{"requests": l.requests})
}
