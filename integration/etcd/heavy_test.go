//go:build long

package etcd

import (
	"context"
	"flag"
	"fmt"
	"io"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"flotilla/integration/etcd/rig"
	"flotilla/integration/internal/testbed"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

var (
	heavyKeys = flag.Int("heavy-keys", 10_000, "TestHeavyTenant: small keys of the heavy tenant")
	heavyMiB  = flag.Int("heavy-mib", 16, "TestHeavyTenant: its values of 1 MiB")
)

const (
	nodeMiB      = 1024
	quietTenants = 50
)

// TestHeavyTenant has one tenant do everything heavy that its limits allow, in turn and at once.
// Its own requests may be refused. But no node may exceed its memory or turn unready, and no quiet
// tenant may get an error.
func TestHeavyTenant(t *testing.T) {
	onlyFlotilla(t)
	// the nodes' memory is judged, so they get the default whatever the gate has set
	t.Setenv("GOGC", "100")
	c := start(t, rig.Options{Server: rig.Flotilla, Nodes: 3, Flags: []string{"--memory", fmt.Sprint(nodeMiB, "MiB")}})
	names := make([]string, quietTenants)
	for i := range names {
		names[i] = fmt.Sprint("quiet-", i)
	}

	_, err := c.Admin(t.Context(), append([]string{"keyspace", "create"}, names...)...)
	must(t, err)
	_, err = c.Admin(t.Context(), "keyspace", "quota", rig.Default, "4GiB")
	must(t, err)

	watching, stop := context.WithCancel(t.Context())
	var watchers sync.WaitGroup
	defer watchers.Wait()
	defer stop()

	for _, name := range names {
		client := connect(t, name, c.Endpoints()...)
		must(t, rig.Eventually(watching, func(ctx context.Context) error {
			_, err := client.Put(ctx, "k", "v")
			return err
		}))
		watchers.Go(func() { runQuietTenant(watching, t, name, client) })
	}

	for _, m := range c.Members {
		must(t, rig.Eventually(watching, func(ctx context.Context) error { return askReady(ctx, m) }))
		watchers.Go(func() { watchMemory(watching, t, m) })
		watchers.Go(func() { watchReadiness(watching, t, m) })
	}

	h := &heavyTenant{t: t, cluster: c, client: connect(t, rig.Default, c.Endpoints()...)}
	h.step("fill", h.fill)
	reads := h.reads()
	for _, r := range reads {
		h.step(r.name, r.do)
	}

	h.step("all reads at once", func(ctx context.Context) error {
		return h.together(len(reads), func(i int) error { return reads[i].do(ctx) })
	})
	h.step("deletes under watches and reads", func(ctx context.Context) error {
		return h.together(len(reads)+1, func(i int) error {
			if i < len(reads) {
				return reads[i].do(ctx)
			}
			return h.deleteAll(ctx)
		})
	})
	h.step("compaction", func(ctx context.Context) error {
		return rig.Eventually(ctx, func(ctx context.Context) error {
			left, err := h.client.Get(ctx, "", clientv3.WithFromKey(), clientv3.WithCountOnly())
			if err != nil {
				return err
			} else if left.Count != 0 {
				return fmt.Errorf("%d keys are left", left.Count)
			}
			_, err = h.client.Compact(ctx, left.Header.Revision)
			return err
		})
	})
}

func runQuietTenant(ctx context.Context, t *testing.T, name string, client *clientv3.Client) {
	var longest time.Duration
	for testbed.Sleep(ctx, time.Second) {
		began := time.Now()
		_, err := client.Put(ctx, "k", "v")
		if err == nil {
			_, err = client.Get(ctx, "k")
		}
		longest = max(longest, time.Since(began))
		if err != nil && ctx.Err() == nil {
			t.Errorf("%s, at %s: %v", name, began.Format(time.TimeOnly), err)
			return
		}
	}
	if name == "quiet-0" {
		t.Logf("%s: a put and a get took %v at most", name, longest)
	}
}

// watchMemory fails the test if a node has more memory of its own than a container would allow it.
// Mapped files can be dropped.
func watchMemory(ctx context.Context, t *testing.T, m *rig.Member) {
	peak, file := 0, fmt.Sprintf("/proc/%d/status", m.Pid())
	for testbed.Sleep(ctx, 10*time.Millisecond) {
		text, _ := os.ReadFile(file) // the cluster's Close reports a node that has died
		_, rest, _ := strings.Cut(string(text), "RssAnon:")
		var kib int
		_, _ = fmt.Sscan(rest, &kib)
		peak = max(peak, kib>>10)
	}
	t.Logf("node %d had %d MiB at most", m.ID, peak)
	if peak > nodeMiB {
		t.Errorf("node %d has exceeded its %d MiB", m.ID, nodeMiB)
	}
}

func watchReadiness(ctx context.Context, t *testing.T, m *rig.Member) {
	for testbed.Sleep(ctx, 200*time.Millisecond) {
		if err := askReady(ctx, m); err != nil && ctx.Err() == nil {
			t.Errorf("node %d, at %s: %v", m.ID, time.Now().Format(time.TimeOnly), err)
			return
		}
	}
}

func askReady(ctx context.Context, m *rig.Member) error {
	code, text, err := fetch(ctx, http.MethodGet, "http://"+m.HTTP+"/readyz?verbose", "")
	if err == nil && code != http.StatusOK {
		err = fmt.Errorf("/readyz says %d: %s", code, text)
	}
	return err
}

// fetch reads a whole answer, and returns its beginning.
func fetch(ctx context.Context, method, url, body string) (code int, text []byte, err error) {
	request, err := http.NewRequestWithContext(ctx, method, url, strings.NewReader(body))
	if err != nil {
		return 0, nil, err
	}
	response, err := new(http.Transport{DisableKeepAlives: true}).RoundTrip(request)
	if err != nil {
		return 0, nil, err
	}
	defer response.Body.Close()
	text, err = io.ReadAll(io.LimitReader(response.Body, 1<<10))
	if err == nil {
		_, err = io.Copy(io.Discard, response.Body)
	}
	return response.StatusCode, text, err
}

type heavyTenant struct {
	t       *testing.T
	cluster *rig.Cluster
	client  *clientv3.Client
}

func (h *heavyTenant) step(name string, do func(context.Context) error) {
	ctx, cancel := context.WithTimeout(h.t.Context(), 5*rig.Timeout)
	defer cancel()
	began := time.Now()
	if err := do(ctx); err != nil {
		h.t.Fatalf("%s: %v", name, err)
	}
	h.t.Logf("%s, %s: %.1f s", began.Format(time.TimeOnly), name, time.Since(began).Seconds())
}

// together makes n calls at once. A refusal or a timeout counts as an answer.
func (*heavyTenant) together(n int, do func(i int) error) error {
	errs := make([]error, n)
	var calls sync.WaitGroup
	for i := range n {
		calls.Go(func() { errs[i] = do(i) })
	}

	calls.Wait()
	for _, err := range errs {
		code := status.Code(err)
		// etcd's client has a type for the errors that it knows
		if e, ok := err.(interface{ Code() codes.Code }); ok {
			code = e.Code()
		}
		if code != codes.OK && code != codes.ResourceExhausted && code != codes.Unavailable {
			return err
		}
	}
	return nil
}

func (h *heavyTenant) fill(ctx context.Context) error {
	const writers, perTxn = 16, 125
	large, txns := strings.Repeat("v", 1<<20), (*heavyKeys+perTxn-1)/perTxn
	return h.together(writers, func(writer int) error {
		for i := writer; i < txns+*heavyMiB; i += writers {
			ops := []clientv3.Op{clientv3.OpPut(fmt.Sprintf("large/%06d", i-txns), large)}
			if i < txns {
				ops = nil
				for k := i * perTxn; k < min((i+1)*perTxn, *heavyKeys); k++ {
					ops = append(ops, clientv3.OpPut(fmt.Sprintf("small/%08d", k), "value"))
				}
			}
			err := rig.Eventually(ctx, func(ctx context.Context) error {
				_, err := h.client.Txn(ctx).Then(ops...).Commit()
				return err
			})
			if err != nil {
				return fmt.Errorf("fill: %s", err.Error()) // not even a refusal is accepted
			}
		}
		return nil
	})
}

type heavyRead struct {
	name string
	do   func(context.Context) error
}

func (h *heavyTenant) reads() []heavyRead {
	prefix, keysOnly := clientv3.WithPrefix(), clientv3.WithKeysOnly()
	ask := func(name string, clients int, ops ...clientv3.Op) heavyRead {
		return heavyRead{name, func(ctx context.Context) error {
			return h.together(clients, func(int) error {
				_, err := h.client.Txn(ctx).Then(ops...).Commit()
				return err
			})
		}}
	}
	repeat := func(n int, op clientv3.Op) []clientv3.Op { return slices.Repeat([]clientv3.Op{op}, n) }
	return []heavyRead{
		ask("lists of everything", 6, clientv3.OpGet("", clientv3.WithFromKey())),
		ask("lists of the small keys", 6, clientv3.OpGet("small/", prefix)),
		ask("lists of 100 MiB", 9, clientv3.OpGet("large/", prefix, clientv3.WithLimit(100))),
		ask("lists of keys only", 3, clientv3.OpGet("", clientv3.WithFromKey(), keysOnly)),
		ask("a sort", 3, clientv3.OpGet(
			"small/",
			prefix,
			clientv3.WithSort(clientv3.SortByModRevision, clientv3.SortDescend),
			clientv3.WithLimit(10),
		)),
		ask("a sort by value", 1, clientv3.OpGet(
			"large/",
			prefix,
			keysOnly,
			clientv3.WithSort(clientv3.SortByValue, clientv3.SortAscend),
		)),
		ask("transactions of lists", 3, repeat(128, clientv3.OpGet("large/", prefix, clientv3.WithLimit(6)))...),
		ask("transactions of counts", 6, repeat(15, clientv3.OpGet("small/", prefix, clientv3.WithCountOnly()))...),
		ask("writes with large answers",
			9, clientv3.OpDelete("none"), clientv3.OpGet("large/", prefix, clientv3.WithLimit(60))),
		{"lists as JSON", func(ctx context.Context) error {
			return h.together(3, func(i int) error { // from "large/" to "large0"
				_, _, err := fetch(
					ctx,
					http.MethodPost,
					"http://"+h.cluster.Members[i].Addr+"/v3/kv/range",
					`{"key":"bGFyZ2Uv","range_end":"bGFyZ2Uw","limit":100}`,
				)
				return err
			})
		}},
		{"hashes", func(ctx context.Context) error {
			return h.together(3, func(i int) error {
				_, err := h.client.HashKV(ctx, h.cluster.Members[i].Addr, 0)
				return err
			})
		}},
	}
}

// deleteAll deletes both prefixes, each in one revision, under watches of every kind. It returns
// when the watches of another key have seen a later revision. Those of the deleted keys are read,
// but may be canceled.
func (h *heavyTenant) deleteAll(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var unrelated []pb.Watch_WatchClient
	for i := range 51 {
		stream, err := pb.NewWatchClient(dial(h.t, h.cluster.Members[i%3])).Watch(ctx)
		if err != nil {
			return err
		}

		create := &pb.WatchCreateRequest{Key: []byte("other"), PrevKv: true}
		if i < 12 {
			create = &pb.WatchCreateRequest{
				Key:      []byte("large/"),
				RangeEnd: []byte("small0"),
				PrevKv:   i%2 == 0,
				Fragment: i%4 < 2,
			}
		}

		if err := stream.Send(&pb.WatchRequest{
			RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create},
		}); err != nil {
			return err
		}
		if _, err := stream.Recv(); err != nil {
			return fmt.Errorf("create a watch: %s", err.Error())
		}
		if i >= 12 {
			unrelated = append(unrelated, stream)
			continue
		}

		go func() {
			for err := error(nil); err == nil; _, err = stream.Recv() {
			}
		}()
	}

	for _, op := range []clientv3.Op{
		clientv3.OpDelete("large/", clientv3.WithPrefix()), clientv3.OpDelete("small/", clientv3.WithPrefix()),
		clientv3.OpPut("other", ""), clientv3.OpDelete("other"),
	} {
		err := rig.Eventually(ctx, func(ctx context.Context) error {
			_, err := h.client.Do(ctx, op)
			return err
		})
		if err != nil {
			return fmt.Errorf("delete: %s", err.Error())
		}
	}

	for _, stream := range unrelated {
		if r, err := stream.Recv(); len(r.GetEvents()) == 0 {
			return fmt.Errorf("a watch of another key got %v, %v", r, err)
		}
	}
	return nil
}
