package moving

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"flotilla/integration/etcd/rig"
	"flotilla/integration/etcd/rig/network"
	"flotilla/internal/testutil/poll"

	"flotilla/internal/testutil/testenv"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// name is the keyspace that follows the source.
const name = "moved"

// A kind is a server that can be a source.
type kind struct {
	name          string
	server, build *rig.Program
}

var (
	etcd34        = kind{"etcd-3.4", rig.Etcd, rig.DebianEtcd}
	etcd37        = kind{"etcd-3.7", rig.Etcd, rig.Etcd}
	otherFlotilla = kind{"flotilla", rig.Flotilla, rig.Flotilla}
	kinds         = []kind{etcd34, etcd37, otherFlotilla}
)

// A setup describes a migration. Only source is required.
type setup struct {
	source             kind
	sourceNodes, nodes int  // 0 means one
	secure             bool // both clusters require mTLS
	// each node has a network namespace, which migration.cut needs; implies secure
	partitions         bool
	crashpoints        bool // site.crashAt works at the target
	defaultTimings     bool // otherwise elections are short
	sourceFlags, flags []string
}

// A migration is a source and the flotilla cluster that is to follow it. Both end with the test.
type migration struct {
	t              *testing.T
	source, target *site
	credentials    string // the directory for --credentials
	places         map[*rig.Member]int
}

func newMigration(t *testing.T, s setup) *migration {
	t.Helper()
	_, err := s.source.build.Path()
	testenv.Require(t, err == nil, "its source, which scripts/programs.sh --ready fetches: %v", err)
	testenv.Require(t, !s.partitions || fabric.LeftOut() == "", "partitions: %s", fabric.LeftOut())
	w := &migration{t: t, credentials: filepath.Join(t.TempDir(), "credentials"), places: map[*rig.Member]int{}}
	target := rig.Options{Server: rig.Flotilla, Nodes: s.nodes, Flags: s.flags}
	if s.crashpoints {
		target.Build = rig.Crashpoints
	}
	if s.source.server == rig.Etcd { // the trials log in often
		s.sourceFlags = append(s.sourceFlags, "--bcrypt-cost", "4")
	}

	w.source = w.addSite(s, rig.Default, rig.Options{
		Server: s.source.server,
		Build:  s.source.build,
		Nodes:  s.sourceNodes,
		Flags:  s.sourceFlags,
	})
	w.target = w.addSite(s, name, target)
	if w.source.Secure {
		for _, file := range []string{"ca.crt", "client.crt", "client.key"} {
			content, err := os.ReadFile(filepath.Join(w.source.AdminCertificate(), file))
			must(t, err)
			w.writeCredential(file, string(content))
		}
	}
	return w
}

func (w *migration) addSite(s setup, keyspace string, o rig.Options) *site {
	w.t.Helper()
	o.Nodes = max(o.Nodes, 1)
	o.FastElections = !s.defaultTimings
	o.Secure = s.secure || s.partitions
	var numbers []int
	for s.partitions && len(numbers) < o.Nodes {
		number := int(lastNodeID.Add(1))
		place, err := fabric.Add(number)
		must(w.t, err)
		numbers, o.Places = append(numbers, number), append(o.Places, place)
	}
	added := startSite(w, keyspace, o)
	for i, number := range numbers {
		w.places[added.Members[i]] = number
	}
	return added
}

// writeCredential writes one file of the link's credentials.
func (w *migration) writeCredential(file, content string) {
	w.t.Helper()
	must(w.t, os.MkdirAll(w.credentials, 0o700))
	must(w.t, os.WriteFile(filepath.Join(w.credentials, file), []byte(content), 0o600))
}

// cut drops all packets between m and the nodes of the given sites. Clients and commands still
// reach m.
func (w *migration) cut(m *rig.Member, from ...*site) (heal func()) {
	w.t.Helper()
	if len(w.places) == 0 {
		w.t.Fatal("cut needs a setup with partitions")
	}
	var others []int
	for _, s := range from {
		for _, other := range s.Members {
			others = append(others, w.places[other])
		}
	}
	undo, err := fabric.Inject(network.Fault{Cut: true}, network.Between([]int{w.places[m]}, others))
	must(w.t, err)
	return func() { must(w.t, undo()) }
}

// boundedContext returns a context that ends a call which hangs.
func (w *migration) boundedContext() context.Context {
	ctx, cancel := context.WithTimeout(w.t.Context(), rig.Timeout)
	w.t.Cleanup(cancel)
	return ctx
}

// within calls try until it succeeds, and returns how long that took. After limit the test fails.
func (w *migration) within(limit time.Duration, what string, try func(context.Context) error) time.Duration {
	w.t.Helper()
	began := time.Now()
	schedule := poll.Every(20*time.Millisecond).Backoff(1, 400*time.Millisecond).For(limit)
	if err := schedule.Retry(w.t.Context(), try); err != nil {
		w.t.Fatalf("waited %v for %s: %v", limit, what, err)
	}
	return time.Since(began)
}

// awaitRevision waits until every running node of the target has the source's present revision, and
// returns that.
func (w *migration) awaitRevision() int64 {
	w.t.Helper()
	want := w.source.revision()
	for _, m := range w.target.running() {
		client := w.target.client(m)
		w.within(rig.Timeout, fmt.Sprint("the copy at node ", m.ID), func(ctx context.Context) error {
			r, err := client.Get(ctx, "any", clientv3.WithSerializable())
			if err == nil && r.Header.Revision < want {
				err = fmt.Errorf("it has revision %d of %d", r.Header.Revision, want)
			}
			return err
		})
		_ = client.Close()
	}
	return want
}
