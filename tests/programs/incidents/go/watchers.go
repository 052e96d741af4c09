package main

import (
	"context"
	"fmt"
	"strconv"
	"time"

	"go.etcd.io/etcd/clientv3"
)

// The watches of one client share a stream.
const watchesPerClient = 4

// startWatchers watches keys whose values are the Unix milliseconds at which they were sent, and reports each delay.
func startWatchers(count int, endpoints []string) {
	var client *clientv3.Client
	for i := 0; i < count; i++ {
		if i%watchesPerClient == 0 {
			client = connect(endpoints)
		}
		responses := client.Watch(context.Background(), fmt.Sprint("/quiet/", i), clientv3.WithCreatedNotify())
		go reportDelays(fmt.Sprint("watch-", i), responses)
	}
}

func reportDelays(task string, responses clientv3.WatchChan) {
	var last clientv3.WatchResponse
	for last = range responses {
		if last.Created {
			report(task, "counted", "")
		}
		for _, event := range last.Events {
			sent := must(strconv.ParseInt(string(event.Kv.Value), 10, 64))
			report(task, "delivered", time.Now().UnixMilli()-sent)
		}
	}
	report(task, "ended-watch", last.Err())
}
