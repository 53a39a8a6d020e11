package failover

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"log/slog"
	"net/http"
	"os/signal"
	"strconv"
	"strings"
	"syscall"
	"time"

	"flotilla"
	"flotilla/client/protocol"
	"flotilla/examples/counter"
	"flotilla/internal/format/level"
)

// serveCounters makes this process a node that embeds the library, with a counter in each group.
// args are the flags that the testbed gives to "flotilla serve". SIGTERM closes the node.
func serveCounters(args []string) error {
	cfg := flotilla.Config{
		NewMachine:     counter.New,
		Logger:         slog.Default(),
		InitialCluster: map[flotilla.NodeID]string{},
	}
	flags := flag.NewFlagSet("serve", flag.ExitOnError)
	id := flags.Uint64("node-id", 0, "")
	httpAddr := flags.String("http", "", "")
	founders := flags.String("initial-cluster", "", "")
	flags.StringVar(&cfg.Listen, "listen", "", "")
	flags.StringVar(&cfg.Dir, "data", "", "")
	flags.StringVar(&cfg.TLSDir, "tls-dir", "", "")
	flags.IntVar(&cfg.Groups, "groups", 0, "")
	flags.IntVar(&cfg.Replication, "replication", 0, "")
	if err := flags.Parse(args); err != nil {
		return err
	}
	cfg.NodeID = flotilla.NodeID(*id)
	for i, founder := range strings.Split(*founders, ",") {
		_, addr, _ := strings.Cut(founder, "=")
		cfg.InitialCluster[flotilla.NodeID(i+1)] = addr
	}

	host, err := flotilla.Open(context.Background(), cfg)
	if err != nil {
		return err
	}
	if err := host.WaitReady(context.Background()); err != nil {
		return err
	}
	// A new cluster begins at a low upgrade level, at which less is promised.
	for host.Admin().UpgradeStatus().Level < level.Top {
		time.Sleep(10 * time.Millisecond)
	}
	stopped, release := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer release()
	fmt.Println("ready to count") // the testbed waits for a line that begins like this

	mux := http.NewServeMux()
	mux.HandleFunc("GET /v1/status", func(w http.ResponseWriter, _ *http.Request) {
		var status protocol.Status
		for _, r := range host.Replicas() {
			status.Groups = append(status.Groups, protocol.GroupStatus{ID: r.ID, Leader: r.Leader, Voters: r.Voters})
		}
		_ = json.NewEncoder(w).Encode(status) // the client notices a broken answer
	})
	mux.HandleFunc("POST /{group}/{method}", func(w http.ResponseWriter, r *http.Request) {
		count, err := callCounter(r.Context(), host, r.PathValue("group"), r.PathValue("method"))
		if err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
			return
		}
		_, _ = w.Write(count)
	})
	go func() { log.Fatal(http.ListenAndServe(*httpAddr, mux)) }()

	// The trial has let this node's own calls end, as a program does before it closes its host.
	<-stopped.Done()
	return host.Close(context.Background())
}

// callCounter calls the method of flotilla.Group with the given name, and returns the count.
func callCounter(ctx context.Context, host *flotilla.Host, group, method string) ([]byte, error) {
	id, err := strconv.ParseUint(group, 10, 64)
	if err != nil {
		return nil, err
	}
	g := host.Group(flotilla.GroupID(id))
	name := []byte("visits")

	var result flotilla.Result
	switch method {
	case "Propose":
		result, err = g.Propose(ctx, name)
	case "ProposeWait":
		result, err = g.ProposeWait(ctx, name)
	case "ProposeAsync":
		result, err = g.ProposeAsync(ctx, name).Result()
	case "Query":
		return g.Query(ctx, name)
	default:
		err = fmt.Errorf("there is no method %q", method)
	}
	return result.Value, err
}
