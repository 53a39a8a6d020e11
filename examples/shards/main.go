// Command shards is a sharded store behind HTTP. Each shard is a named group, with a bbolt file at
// each of its replicas, a change feed, and a job at its leader that removes expired records.
// examples/README.md shows how to run it.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"log/slog"
	"net/http"

	"flotilla"
	"flotilla/server"
)

func main() {
	id := flag.Int("id", 1, "this node: 1 to 3 found the cluster, and others join it")
	port := flag.Int("port", 8500, "node N uses this port plus N, for UDP and TCP")
	flag.Parse()
	addr := func(id int) string { return fmt.Sprint("127.0.0.1:", *port+id) }

	cfg := config()
	cfg.NodeID, cfg.Listen = flotilla.NodeID(*id), addr(*id)
	cfg.Dir, cfg.CADir = fmt.Sprint("data/shards/", *id), "data/shards/ca"
	cfg.Logger = slog.Default()
	cfg.InitialCluster = map[flotilla.NodeID]string{1: addr(1), 2: addr(2), 3: addr(3)}
	if *id > 3 {
		cfg.InitialCluster, cfg.Join = nil, []string{addr(1), addr(2), addr(3)}
	}

	ctx := context.Background()
	node, err := server.Open(ctx, cfg, server.Config{LocalNames: true})
	if err != nil {
		log.Fatal(err)
	}
	go node.WhileLeader(ctx, kind, expire)
	go func() {
		<-node.Failed()
		log.Fatal(node.Err())
	}()

	mux := http.NewServeMux()
	api{node.Host}.register(mux)
	mux.Handle("/", node.Handler()) // the status page, /readyz and /metrics
	log.Fatal(http.ListenAndServe(addr(*id), mux))
}
