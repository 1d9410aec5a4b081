// Runs the recipes with commands from standard input: see ../README.md.
package main

import (
	"bufio"
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"strings"

	"recipes/pb"
)

func main() {
	ctx, kv := context.Background(), &Connection{endpoints: strings.Split(os.Args[1], ",")}
	check(kv.connect())
	var lock Lock
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		var name string
		var key, value []byte
		var err error
		fmt.Sscan(lines.Text(), &name, &key, &value) // missing words stay empty
		switch name {
		case "increment":
			increment := &pb.Operation_Increment{Increment: &pb.IncrementRequest{Key: key}}
			err = WriteOnce(ctx, kv, newID(key), nil, &pb.Operation{Operation: increment})
		case "put":
			err = WriteOnce(ctx, kv, newID(key), lock.Fence, put(&pb.PutRequest{Key: key, Value: value}))
		case "lock":
			lock, err = Acquire(ctx, kv, key, 2000)
		case "unlock":
			err = lock.Release(ctx, kv)
			lock = Lock{}
		case "follow":
			err = Follow(ctx, kv, key, func(all map[string]string) { check(json.NewEncoder(os.Stdout).Encode(all)) })
		default:
			err = fmt.Errorf("unknown command %q", name)
		}
		if err == ErrLockLost {
			fmt.Println("fenced")
		} else {
			check(err)
			fmt.Println("ok")
		}
	}
}

// newID returns an operation id that has the hash tag of key.
func newID(key []byte) []byte {
	random := make([]byte, 16)
	_, err := rand.Read(random)
	check(err)
	return []byte(fmt.Sprintf("done/%s/%x", key, random))
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
