// The clients of the three stores. Each operation is one request.
package main

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"strconv"
	"time"

	"go.etcd.io/etcd/clientv3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
)

type store interface {
	put(ctx context.Context, key, value string) error
	get(ctx context.Context, key string) error
}

// Opens the connection with the given number.
func connect(name string, endpoints []string, number int) (store, error) {
	switch name {
	case "etcd":
		quiet := zap.NewProductionConfig()
		quiet.Level.SetLevel(zap.FatalLevel) // It would log every failed request.
		config := clientv3.Config{Endpoints: endpoints, DialTimeout: 10 * time.Second, LogConfig: &quiet}
		client, err := clientv3.New(config)
		return etcd{client}, err
	case "kvstore":
		connection, err := grpc.Dial(endpoints[number%len(endpoints)], grpc.WithInsecure())
		return kvstore{connection}, err
	case "valkey":
		socket, err := net.Dial("tcp", endpoints[0])
		return valkey{socket, bufio.NewReader(socket)}, err
	}
	return nil, fmt.Errorf("store is %q; it must be etcd, kvstore or valkey", name)
}

// Uses etcd's own client, whose gets are linearizable by default.
type etcd struct{ client *clientv3.Client }

func (s etcd) put(ctx context.Context, key, value string) error {
	_, err := s.client.Put(ctx, key, value)
	return err
}

func (s etcd) get(ctx context.Context, key string) error {
	_, err := s.client.Get(ctx, key)
	return err
}

func (s etcd) putAll(ctx context.Context, keys map[string]bool, value string) error {
	puts := make([]clientv3.Op, 0, len(keys))
	for key := range keys {
		puts = append(puts, clientv3.OpPut(key, value))
	}
	_, err := s.client.Txn(ctx).Then(puts...).Commit()
	return err
}

// Makes plain gRPC calls to any node, which forwards them to the leader.
type kvstore struct{ connection *grpc.ClientConn }

func (s kvstore) put(ctx context.Context, key, value string) error {
	return s.invoke(ctx, "/kvstore.v1.KV/Put", key, value)
}

func (s kvstore) get(ctx context.Context, key string) error {
	return s.invoke(ctx, "/kvstore.v1.KV/Get", key)
}

// Sends a protobuf message with `fields` as its bytes fields 1, 2 and so on.
func (s kvstore) invoke(ctx context.Context, method string, fields ...string) error {
	var request, response []byte
	for index, field := range fields {
		request = append(request, byte(index+1)<<3|2)
		request = append(binary.AppendUvarint(request, uint64(len(field))), field...)
	}
	return s.connection.Invoke(ctx, method, request, &response, grpc.ForceCodec(encoded{}))
}

// The gRPC codec for messages that are already encoded.
type encoded struct{}

func (encoded) Name() string { return "proto" }

func (encoded) Marshal(message interface{}) ([]byte, error) { return message.([]byte), nil }

func (encoded) Unmarshal(data []byte, message interface{}) error {
	*message.(*[]byte) = data
	return nil
}

// Speaks the Redis protocol, for one caller at a time.
type valkey struct {
	socket net.Conn
	reader *bufio.Reader
}

// Waits until the primary and one replica have synced the write.
func (s valkey) put(ctx context.Context, key, value string) error {
	return s.pipeline(ctx, []string{"SET", key, value}, []string{"WAITAOF", "1", "1", "0"})
}

func (s valkey) get(ctx context.Context, key string) error {
	return s.pipeline(ctx, []string{"GET", key})
}

func (s valkey) pipeline(ctx context.Context, commands ...[]string) error {
	deadline, _ := ctx.Deadline()
	s.socket.SetDeadline(deadline)
	var request []byte
	for _, words := range commands {
		request = append(request, "*"+strconv.Itoa(len(words))+"\r\n"...)
		for _, word := range words {
			request = append(request, "$"+strconv.Itoa(len(word))+"\r\n"+word+"\r\n"...)
		}
	}
	if _, err := s.socket.Write(request); err != nil {
		return err
	}
	for missing := len(commands); missing > 0; missing-- {
		line, err := s.reader.ReadString('\n')
		if err != nil {
			return err
		}
		size, _ := strconv.Atoi(line[1 : len(line)-2])
		switch {
		case line[0] == '-':
			return errors.New(line)
		case line[0] == '$' && size >= 0:
			s.reader.Discard(size + 2)
		case line[0] == '*':
			missing += size
		}
	}
	return nil
}
