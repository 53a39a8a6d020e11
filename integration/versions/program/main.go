// Command program runs the counter of package versions as a node on loopback, behind HTTP.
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

	"flotilla"
	"flotilla/integration/versions"
	"flotilla/server"
)

// founders is the number of nodes that bootstrap the cluster. A node with a higher id joins.
const founders = 3

var (
	id         = flag.Int("id", 1, "this node")
	port       = flag.Int("port", 0, "node N uses this port plus N")
	dir        = flag.String("dir", "", "the directory of all nodes")
	knows      = flag.Uint("knows", 1, "the version of the machine")
	undeclared = flag.Bool("undeclared", false, "tell flotilla nothing of that version")
	onDisk     = flag.Bool("disk", false, "keep the machine's state on disk")
	archive    = flag.String("restore", "", "restore this archive first, as a cluster of one")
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

func config() flotilla.Config {
	cfg := flotilla.Config{
		NodeID:            flotilla.NodeID(*id),
		Listen:            addr(*id),
		Dir:               filepath.Join(*dir, strconv.Itoa(*port+*id)),
		CADir:             filepath.Join(*dir, "ca"),
		Logger:            slog.Default(),
		Groups:            1,
		SnapshotThreshold: 4 << 10,
		Version:           fmt.Sprint("app", *knows),
	}
	switch {
	case *archive != "":
		// A restored node has its cluster already.
	case *id > founders:
		cfg.Join = []string{addr(1), addr(2)}
	default:
		cfg.InitialCluster = map[flotilla.NodeID]string{1: addr(1), 2: addr(2), 3: addr(3)}
	}

	cfg.OpenMachine = func(flotilla.GroupID) (flotilla.StateMachine, error) {
		if *onDisk {
			return versions.OpenDiskCounter(cfg.Dir+".state", uint32(*knows))
		}
		return &versions.Counter{Knows: uint32(*knows)}, nil
	}
	if !*undeclared {
		versions.Declare(&cfg, uint32(*knows))
	}
	return cfg
}

func run(ctx context.Context) error {
	cfg := config()
	if *archive != "" {
		_, err := flotilla.Restore(ctx, flotilla.RestoreConfig{
			Archive: *archive,
			Dir:     cfg.Dir,
			CADir:   cfg.CADir,
			NodeID:  cfg.NodeID,
			Nodes:   map[flotilla.NodeID]string{cfg.NodeID: cfg.Listen},
		})
		if err != nil && !errors.As(err, new(*flotilla.NotEmptyError)) {
			return err
		}
	}
	node, err := server.Open(ctx, cfg, server.Config{LocalNames: true})
	if err != nil {
		return err
	}

	httpFailed := make(chan error, 1)
	go func() { httpFailed <- http.ListenAndServe(cfg.Listen, routes(node)) }()
	select {
	case err := <-httpFailed:
		return err
	case <-node.Failed():
		return node.Err()
	case <-ctx.Done():
		closing, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		defer cancel()
		return node.Close(closing)
	}
}

// routes returns the handler for the test's requests. Each takes its argument from the query.
// An error has the status 409 if it is certain that nothing was done, and 500 otherwise.
func routes(node *server.Service) http.Handler {
	mux := http.NewServeMux()
	mux.Handle("/", node.Handler())
	route := func(name string, f func(ctx context.Context, arg string) ([]byte, error)) {
		mux.HandleFunc("/x/"+name, func(w http.ResponseWriter, r *http.Request) {
			ctx, cancel := context.WithTimeout(r.Context(), 15*time.Second)
			defer cancel()
			switch out, err := f(ctx, r.URL.RawQuery); {
			case err == nil:
				_, _ = w.Write(out)
			case flotilla.CodeOf(err) == flotilla.CodeUnknownOutcome:
				http.Error(w, err.Error(), http.StatusInternalServerError)
			default:
				http.Error(w, err.Error(), http.StatusConflict)
			}
		})
	}

	g := node.Group(1)
	route("raw", func(ctx context.Context, command string) ([]byte, error) {
		result, err := g.Propose(ctx, []byte(command))
		return result.Value, err
	})
	route("do", func(ctx context.Context, command string) ([]byte, error) {
		if node.Host.MachineVersion() >= 2 {
			command = versions.Mark + command
		}
		result, err := g.ProposeWait(ctx, []byte(command))
		return result.Value, err
	})
	route("get", func(ctx context.Context, _ string) ([]byte, error) {
		if replica, _ := node.Replica(1); replica.Err != nil {
			return nil, replica.Err
		}
		return g.Query(ctx, nil)
	})
	route("lead", func(ctx context.Context, _ string) ([]byte, error) {
		return nil, g.TransferLeader(ctx, node.NodeID())
	})
	route("finalize", func(ctx context.Context, _ string) ([]byte, error) {
		return nil, node.Admin().FinalizeUpgrade(ctx)
	})
	route("backup", func(ctx context.Context, name string) ([]byte, error) {
		return nil, node.Backup(ctx, filepath.Join(*dir, name))
	})
	return mux
}
