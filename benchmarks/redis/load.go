// Loads servers of the Redis protocol. Each connection awaits a reply before its next command.
// Prints one JSON object. Needs only Go's standard library.
package main

import (
	"bufio"
	"encoding/json"
	"flag"
	"log"
	"math/rand"
	"net"
	"os"
	"sort"
	"strconv"
	"strings"
	"time"
)

const keys = 10000

var (
	addresses   = flag.String("addresses", "", "HOST:PORT,...; connections are spread over them")
	workload    = flag.String("workload", "set", "set, get, hset or list")
	connections = flag.Int("connections", 50, "")
	seconds     = flag.Float64("seconds", 5, "")
	durable     = flag.Bool("durable", false, "wait until a replica has synced each write (WAITAOF)")
	value       = strings.Repeat("x", 256)
)

type outcome struct {
	latenciesMs []float64
	errors      int
}

// The words of a connection's command with the given number.
func next(number int, random *rand.Rand) []string {
	key := strconv.Itoa(random.Intn(keys))
	switch *workload {
	case "set":
		return []string{"SET", "string:" + key, value}
	case "get":
		return []string{"GET", "string:" + key}
	case "hset":
		return []string{"HSET", "hash:" + key, "field", value}
	}
	if number%2 == 0 {
		return []string{"LPUSH", "list", value}
	}
	return []string{"LPOP", "list"}
}

func send(stream *bufio.ReadWriter, words ...string) {
	stream.WriteString("*" + strconv.Itoa(len(words)) + "\r\n")
	for _, word := range words {
		stream.WriteString("$" + strconv.Itoa(len(word)) + "\r\n")
		stream.WriteString(word)
		stream.WriteString("\r\n")
	}
}

// Reads `count` replies, and returns whether one of them was an error.
func receive(stream *bufio.ReadWriter, count int) (failed bool) {
	for ; count > 0; count-- {
		line, err := stream.ReadString('\n')
		if err != nil {
			log.Fatal(err)
		}
		size, _ := strconv.Atoi(line[1 : len(line)-2])
		switch {
		case line[0] == '-':
			failed = true
		case line[0] == '$' && size >= 0:
			stream.Discard(size + 2)
		case line[0] == '*' && size > 0:
			count += size
		}
	}
	return failed
}

func drive(socket net.Conn, seed int, end time.Time) (result outcome) {
	socket.SetDeadline(end.Add(time.Minute))
	stream := bufio.NewReadWriter(bufio.NewReader(socket), bufio.NewWriter(socket))
	random := rand.New(rand.NewSource(int64(seed)))
	for number := 0; ; number++ {
		began, replies := time.Now(), 1
		send(stream, next(number, random)...)
		if *durable && *workload != "get" {
			send(stream, "WAITAOF", "1", "1", "0")
			replies++
		}
		stream.Flush()
		failed := receive(stream, replies)
		// The last WAITAOF may take a second, because no later write makes the replica report.
		if time.Now().After(end) {
			return result
		}
		if failed {
			result.errors++
		} else {
			result.latenciesMs = append(result.latenciesMs, time.Since(began).Seconds()*1000)
		}
	}
}

func main() {
	flag.Parse()
	servers := strings.Split(*addresses, ",")
	sockets := make([]net.Conn, *connections)
	for number := range sockets {
		socket, err := net.Dial("tcp", servers[number%len(servers)])
		if err != nil {
			log.Fatal(err)
		}
		sockets[number] = socket
	}
	end := time.Now().Add(time.Duration(*seconds * float64(time.Second)))
	outcomes := make(chan outcome)
	for number, socket := range sockets {
		go func(number int, socket net.Conn) { outcomes <- drive(socket, number, end) }(number, socket)
	}
	var all outcome
	for range sockets {
		one := <-outcomes
		all.latenciesMs = append(all.latenciesMs, one.latenciesMs...)
		all.errors += one.errors
	}
	count := len(all.latenciesMs)
	if count == 0 {
		log.Fatal("no command succeeded; errors: ", all.errors)
	}
	sort.Float64s(all.latenciesMs)
	json.NewEncoder(os.Stdout).Encode(map[string]float64{
		"per_s":  float64(count) / *seconds,
		"p99_ms": all.latenciesMs[count*99/100],
		"errors": float64(all.errors),
	})
}
