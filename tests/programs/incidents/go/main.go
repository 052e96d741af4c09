// Applications on etcd's Go client. tests/harness/incidents/harm.rs describes the output.
//
// The arguments are the mode (see main), the number of instances or watches, and the endpoints. For a secure cluster,
// the environment has TLS_CA, TLS_CERT, TLS_KEY, LOGIN_NAME and LOGIN_PASSWORD.
package main

import (
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"time"

	"go.etcd.io/etcd/clientv3"
	"go.etcd.io/etcd/pkg/transport"
)

func report(task, kind string, detail interface{}) {
	fmt.Printf("event %d %s %s %v\n", time.Now().UnixMilli(), task, kind, detail)
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func connect(endpoints []string) *clientv3.Client {
	config := clientv3.Config{
		Endpoints:            endpoints,
		DialKeepAliveTime:    10 * time.Second,
		DialKeepAliveTimeout: 3 * time.Second,
		Username:             os.Getenv("LOGIN_NAME"),
		Password:             os.Getenv("LOGIN_PASSWORD"),
	}
	if strings.HasPrefix(endpoints[0], "https") {
		files := transport.TLSInfo{
			TrustedCAFile: os.Getenv("TLS_CA"),
			CertFile:      os.Getenv("TLS_CERT"),
			KeyFile:       os.Getenv("TLS_KEY"),
		}
		config.TLS = must(files.ClientConfig())
	}
	return must(clientv3.New(config))
}

func main() {
	count := must(strconv.Atoi(os.Args[2]))
	endpoints := os.Args[3:]
	switch mode := os.Args[1]; mode {
	case "service":
		startService(count, endpoints)
	case "calls":
		callSteadily(startService(count, endpoints))
	case "watchers":
		startWatchers(count, endpoints)
	default:
		log.Fatal("unknown mode ", mode)
	}
	select {}
}
