package main

import (
	"context"
	"fmt"
	"time"

	"go.etcd.io/etcd/clientv3"
	"go.etcd.io/etcd/clientv3/concurrency"
)

const (
	interval    = time.Second
	callTimeout = 5 * time.Second
	ttlSeconds  = 10
)

func withTimeout(call func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	return call(ctx)
}

func writeAndRead(client *clientv3.Client, task, key string) {
	for ; ; time.Sleep(interval) {
		err := withTimeout(func(ctx context.Context) error {
			if _, err := client.Put(ctx, key, "value"); err != nil {
				return err
			}
			_, err := client.Get(ctx, key)
			return err
		})
		if err != nil {
			report(task, "failed-call", err)
		} else {
			report(task, "served", "")
		}
	}
}

// watch requires a leader, as Kubernetes does. After an error it resumes behind the last event if it can.
func watch(client *clientv3.Client, task, key string) {
	var next int64
	for ; ; time.Sleep(interval) {
		ctx, cancel := context.WithCancel(clientv3.WithRequireLeader(context.Background()))
		var last clientv3.WatchResponse
		for last = range client.Watch(ctx, key, clientv3.WithRev(next)) {
			for _, event := range last.Events {
				next = event.Kv.ModRevision + 1
				report(task, "served", "")
			}
		}
		cancel()
		report(task, "ended-watch", last.Err())
		if last.CompactRevision != 0 {
			report(task, "relist", last.Err())
			next = 0
		}
	}
}

func holdLock(client *clientv3.Client, task, name string) {
	for ; ; time.Sleep(interval) {
		session, err := concurrency.NewSession(client, concurrency.WithTTL(ttlSeconds))
		if err != nil {
			continue
		}
		if withTimeout(concurrency.NewMutex(session, name).Lock) != nil {
			session.Close()
			continue
		}
		for isHeld := true; isHeld; {
			report(task, "served", "")
			select {
			case <-session.Done():
				isHeld = false
			case <-time.After(interval):
			}
		}
		report(task, "lost-lock", "the session has ended")
	}
}

// startService starts instances of a service. Each holds a lock, watches a key, and writes and reads it every second.
func startService(count int, endpoints []string) []*clientv3.Client {
	var clients []*clientv3.Client
	for i := 0; i < count; i++ {
		client := connect(endpoints)
		clients = append(clients, client)
		key := fmt.Sprint("/go/key/", i)
		go writeAndRead(client, fmt.Sprint("calls-", i), key)
		go watch(client, fmt.Sprint("watch-", i), key)
		go holdLock(client, fmt.Sprint("lock-", i), fmt.Sprint("/go/lock/", i))
		// The instances of a real service do not renew at the same moment.
		time.Sleep(ttlSeconds * time.Second / 3 / time.Duration(count))
	}
	return clients
}
