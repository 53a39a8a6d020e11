// Command service is a replicated service: named counters behind HTTP. Nodes 1 to 3 found the
// cluster, and others join it.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"log/slog"
	"net/http"

	"flotilla"
	"flotilla/examples/counter"
	"flotilla/server"
)

func main() {
	id := flag.Int("id", 1, "this node")
	port := flag.Int("port", 8400, "node N uses this port plus N, for UDP and TCP")
	flag.Parse()
	addr := func(id int) string { return fmt.Sprint("127.0.0.1:", *port+id) }
	cfg := flotilla.Config{
		NodeID:         flotilla.NodeID(*id),
		Listen:         addr(*id),
		Dir:            fmt.Sprint("data/", *id),
		CADir:          "data/ca",
		Logger:         slog.Default(),
		InitialCluster: map[flotilla.NodeID]string{1: addr(1), 2: addr(2), 3: addr(3)},
		Groups:         1,
		NewMachine:     counter.New,
	}
	if *id > 3 {
		cfg.InitialCluster, cfg.Join = nil, []string{addr(1), addr(2), addr(3)}
	}

	node, err := server.Open(context.Background(), cfg, server.Config{LocalNames: true})
	if err != nil {
		log.Fatal(err)
	}

	reply := func(w http.ResponseWriter, count []byte, err error) {
		if err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
			return
		}
		fmt.Fprintf(w, "%s\n", count)
	}
	mux := http.NewServeMux()
	mux.HandleFunc("POST /counters/{name}", func(w http.ResponseWriter, r *http.Request) {
		result, err := node.Group(1).ProposeWait(r.Context(), []byte(r.PathValue("name")))
		reply(w, result.Value, err)
	})
	mux.HandleFunc("GET /counters/{name}", func(w http.ResponseWriter, r *http.Request) {
		count, err := node.Group(1).QueryWait(r.Context(), []byte(r.PathValue("name")))
		reply(w, count, err)
	})
	mux.Handle("/", node.Handler()) // the status page, /readyz and /metrics
	log.Fatal(http.ListenAndServe(addr(*id), mux))
}
