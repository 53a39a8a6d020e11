// Command boltprogram runs examples/boltcounter as a node on loopback, behind HTTP. It takes the
// flags with which the tests start package program.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"log/slog"
	"net/http"
	"os/signal"
	"path/filepath"
	"strconv"
	"syscall"
	"time"

	"go.etcd.io/bbolt"

	"flotilla"
	"flotilla/examples/boltcounter"
)

var (
	id   = flag.Int("id", 1, "this node")
	port = flag.Int("port", 0, "node N uses this port plus N")
	dir  = flag.String("dir", "", "the directory of all nodes")
	_    = flag.Uint("knows", 1, "ignored, because the machine has one version")
)

func main() {
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	if err := run(ctx); err != nil {
		log.Fatal(err)
	}
}

func addr(node int) string { return fmt.Sprint("127.0.0.1:", *port+node) }

func run(ctx context.Context) (err error) {
	dataDir := filepath.Join(*dir, strconv.Itoa(*port+*id))
	store, err := boltcounter.Open(dataDir + ".db")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, store.Close()) }()

	oldFile := ""
	if *id == 1 {
		oldFile = dataDir + ".old"
		if err := makeOldFile(oldFile); err != nil {
			return err
		}
	}

	cfg := store.Config()
	cfg.NodeID, cfg.Listen = flotilla.NodeID(*id), addr(*id)
	cfg.Dir, cfg.CADir = dataDir, filepath.Join(*dir, "ca")
	cfg.InitialCluster = map[flotilla.NodeID]string{1: addr(1), 2: addr(2), 3: addr(3)}
	cfg.SnapshotThreshold = 4 << 10
	cfg.Logger = slog.Default()
	node, err := flotilla.Open(ctx, cfg)
	if err != nil {
		return err
	}

	httpFailed := make(chan error, 1)
	go func() { httpFailed <- http.ListenAndServe(cfg.Listen, routes(node, oldFile)) }()
	select {
	case err = <-httpFailed:
	case <-node.Failed():
		err = node.Err()
	case <-ctx.Done():
	}
	closing, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	return errors.Join(err, node.Close(closing))
}

// makeOldFile makes the file of an earlier program without counters, from which one node founds
// the group.
func makeOldFile(path string) error {
	db, err := bbolt.Open(path, 0o600, nil)
	if err != nil {
		return err
	}
	err = db.Update(func(tx *bbolt.Tx) error {
		_, err := tx.CreateBucketIfNotExists([]byte("counters"))
		return err
	})
	return errors.Join(err, db.Close())
}

// routes returns the handler for the test's requests. Each takes its argument from the query.
func routes(node *flotilla.Host, oldFile string) http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("/livez", func(http.ResponseWriter, *http.Request) {})
	route := func(path string, f func(ctx context.Context, g *flotilla.Group, arg string) (any, error)) {
		mux.HandleFunc(path, func(w http.ResponseWriter, r *http.Request) {
			ctx, cancel := context.WithTimeout(r.Context(), 15*time.Second)
			defer cancel()
			var answer any
			g, err := boltcounter.Group(ctx, node, oldFile)
			if err == nil {
				answer, err = f(ctx, g, r.URL.RawQuery)
			}
			if err != nil {
				http.Error(w, err.Error(), http.StatusInternalServerError)
				return
			}
			fmt.Fprint(w, answer)
		})
	}

	route("/readyz", func(_ context.Context, g *flotilla.Group, _ string) (any, error) {
		replica, here := node.Replica(g.ID())
		if !here || len(replica.Voters) < 3 {
			return nil, errors.New("the group does not have three voters yet")
		}
		return g.ID(), replica.Err
	})
	route("/x/add", func(ctx context.Context, g *flotilla.Group, arg string) (any, error) {
		serial, err := strconv.ParseUint(arg, 10, 64)
		if err != nil {
			return nil, err
		}
		return boltcounter.Send(ctx, g, boltcounter.Increment{Counter: "n", Client: "test", Serial: serial})
	})
	route("/x/get", func(ctx context.Context, g *flotilla.Group, _ string) (any, error) {
		if replica, _ := node.Replica(g.ID()); replica.Err != nil {
			return nil, replica.Err
		}
		value, err := g.Query(ctx, []byte("n"))
		return string(value), err
	})
	route("/x/finalize", func(ctx context.Context, _ *flotilla.Group, _ string) (any, error) {
		return "", node.Admin().FinalizeUpgrade(ctx)
	})
	return mux
}
