package main

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/clientv3"
)

const (
	callInterval = 50 * time.Millisecond
	// More than fits in one packet.
	paddingBytes = 2000
)

type record map[string]interface{}

func (call record) log() {
	fmt.Printf("call %s\n", must(json.Marshal(call)))
}

// callSteadily makes the calls that tests/harness/incidents/calls.rs describes, on each client in turn.
func callSteadily(clients []*clientv3.Client) {
	var lastWritten atomic.Int64
	ticks := time.Tick(callInterval)
	for index := 0; ; index++ {
		<-ticks
		go makeCall(clients[index/2%len(clients)], int64(index), &lastWritten)
	}
}

func makeCall(client *clientv3.Client, index int64, lastWritten *atomic.Int64) {
	isPut := index%2 == 0
	keyIndex := index
	if !isPut {
		keyIndex = lastWritten.Load()
	}
	key := fmt.Sprint("/calls/go/", keyIndex)
	call := record{"index": index, "key": key, "start_us": time.Now().UnixMicro()}
	call.log()
	err := withTimeout(func(ctx context.Context) error {
		if isPut {
			return put(ctx, client, key, call)
		}
		return get(ctx, client, key, call)
	})
	call["end_us"] = time.Now().UnixMicro()
	if err != nil {
		call["error"] = err.Error()
	} else if isPut {
		lastWritten.Store(index)
	}
	call.log()
}

func put(ctx context.Context, client *clientv3.Client, key string, call record) error {
	padding := make([]byte, paddingBytes)
	must(rand.Read(padding))
	response, err := client.Put(ctx, key, key+" "+string(padding))
	if err != nil {
		return err
	}
	call["revision"] = response.Header.Revision
	return nil
}

func get(ctx context.Context, client *clientv3.Client, key string, call record) error {
	response, err := client.Get(ctx, key)
	if err != nil {
		return err
	}
	call["revision"] = response.Header.Revision
	for _, kv := range response.Kvs {
		value, _, _ := strings.Cut(string(kv.Value), " ")
		call["seen"] = record{
			"value":           value,
			"create_revision": kv.CreateRevision,
			"mod_revision":    kv.ModRevision,
			"version":         kv.Version,
		}
	}
	return nil
}
