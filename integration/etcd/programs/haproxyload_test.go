//go:build programs && linux && long

package programs

import (
	"context"
	"crypto/rand"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// TestHAProxyUnderSaturation sends more requests through HAProxy than the nodes can serve. It must
// cut neither the load's connections nor idle ones. The watches are idle for longer than the 50 s
// that Debian's configuration of HAProxy allows, and than the node waits for the answer to a ping.
//
// The test is not parallel, because its load would starve the others.
func TestHAProxyUnderSaturation(t *testing.T) {
	isolated(t, func(w *sandbox) {
		p := w.store("flotilla", byCertificate, proxyHosts...).startProxy()
		residents, checkWatch := p.settle(), p.watchOverHTTP1()
		var clients []*plainClient
		for range 30 {
			clients = append(clients, p.connect(proxyAddr))
		}

		put := func(bytes int) operation {
			value := make([]byte, bytes)
			_, _ = rand.Read(value)
			return func(caller int) clientv3.Op {
				return clientv3.OpPut(fmt.Sprint(bytes, "/", caller), string(value))
			}
		}
		list := func(int) clientv3.Op { return clientv3.OpGet("256/", clientv3.WithPrefix()) }
		saturate(w, clients, "small puts", 2000, 45*time.Second, put(256))
		saturate(w, clients, "lists", 300, 30*time.Second, list)
		saturate(w, clients, "large puts", 100, 15*time.Second, put(256<<10))

		p.dismiss(residents, p.nodes)
		checkWatch()
		log := w.log("haproxy")
		w.logf("%d checks have failed", strings.Count(log, " failed, "))
		if strings.Contains(log, "DOWN") {
			w.Fatalf("HAProxy has given a node up:\n%s", log)
		}
	})
}

// An operation returns the request that a caller repeats.
type operation func(caller int) clientv3.Op

// saturate has each of the callers send one request after another for the duration d. Requests may
// fail, because a node refuses what is beyond its limits.
func saturate(w *sandbox, clients []*plainClient, what string, callers int, d time.Duration, op operation) {
	ctx, cancel := context.WithTimeout(w.Context(), d)
	defer cancel()
	var served atomic.Int64
	var running sync.WaitGroup
	for caller := range callers {
		running.Go(func() {
			request := op(caller)
			for ctx.Err() == nil {
				if _, err := clients[caller%len(clients)].Do(ctx, request); err == nil {
					served.Add(1)
				}
			}
		})
	}
	running.Wait()
	w.logf("%d callers got %d %s in %v", callers, served.Load(), what, d)
	if served.Load() == 0 {
		w.Fatal("the load has not reached the nodes")
	}
}
