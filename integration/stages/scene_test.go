//go:build integration

package stages

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/stage"
	"flotilla/internal/host/cluster/clocks"
	"flotilla/internal/testutil/admintest"
	"flotilla/internal/testutil/poll"
	"flotilla/internal/testutil/testenv"
	"flotilla/server/etcd/etcdtest"
	"flotilla/server/keyspaces"
)

const (
	// tenant is the name of the keyspace under test, before it loses that.
	tenant = "shop"
	// shipping is longer than the backup needs for a change, and keep is its retention.
	shipping = 15 * time.Second
	keep     = 4 * time.Minute
)

// setting says which scene a test needs.
type setting struct {
	stage stage.Stage
	// nodes is the least size of the cluster.
	nodes int
	// isFenced gives the keyspace a fence, and hasOneVoter a single replica, while it has its name.
	isFenced, hasOneVoter bool
}

// scene is a cluster with a backup, and with one keyspace at a given stage, the subject.
type scene struct {
	*etcdtest.Cluster
	setting
	t     *testing.T
	ctx   context.Context
	admin *client.Client
	// place is the directory of the backup. It has another name during an outage.
	place    string
	inOutage bool

	// group and name are those of the subject, and row is what the catalog had of it when the
	// operation began.
	group flotilla.GroupID
	name  string
	row   catalog.Group
	// early is what the subject held when saved was made, and last what it holds now.
	early, last contents
	saved       []byte
	// provenance is that of saved.
	provenance catalog.Provenance
	// names counts the keyspaces that the checks have made.
	names int
}

// play sets a scene on simulated time, and runs act in it.
func play(t *testing.T, wanted setting, act func(*scene)) {
	synctest.Test(t, func(t *testing.T) {
		s := &scene{setting: wanted, t: t, ctx: t.Context(), name: tenant}
		s.start()
		s.reachStage()
		s.row, _ = s.view().FindGroup(s.group)
		if s.stageNow() != s.stage {
			t.Fatalf("the scene has a keyspace at the stage %q", s.stageNow())
		}
		act(s)
	})
}

func (s *scene) start() {
	if s.stage == stage.Importing {
		s.nodes = 3
	}
	options := etcdtest.Options{Nodes: s.nodes, TLS: true, Validity: 100 * time.Hour, Host: slowDown}
	s.Cluster = etcdtest.Simulate(s.t, options)
	s.admin = s.Client()
	s.place = filepath.Join(s.t.TempDir(), "backup")
	s.must(s.admin.ConfigureBackup(s.ctx, catalog.Backup{To: s.place, KeepSeconds: int64(keep.Seconds())}))
}

// slowDown makes heartbeats rare, so that simulated minutes cost little.
func slowDown(cfg *flotilla.Config) {
	cfg.Heartbeat, cfg.ElectionTimeout = 500*time.Millisecond, 3*time.Second
}

// reachStage makes the subject.
func (s *scene) reachStage() {
	origin := tenant
	if s.stage == stage.None || s.stage == stage.Importing {
		origin = "other"
	}
	s.group = s.Create(origin)
	s.fill(origin)
	if s.hasOneVoter {
		s.must(s.admin.SetKeyspace(s.ctx, origin, "replication", "1"))
	}
	time.Sleep(shipping)
	s.early = s.read(origin)
	s.last = s.early
	s.saved = s.savedState(origin)
	original, _ := s.view().FindGroup(s.group)
	s.provenance = original.Provenance(s.view().Identity.ClusterID)

	switch s.stage {
	case stage.None:
		s.group = 1 << 20
	case stage.Importing:
		s.interruptImport()
	case stage.Building:
		s.stallRestore()
	case stage.Abandoned:
		s.stallRestore()
		s.setAside()
	case stage.Live:
		s.writeLast()
	case stage.Replaced:
		s.writeLast()
		s.must(s.restore(tenant, s.saved, true))
	case stage.Kept:
		s.writeLast()
		s.setAside()
	case stage.Deleting:
		s.beginOutage()
		s.writeLast()
		s.must(s.admin.DeleteKeyspace(s.ctx, tenant))
	case stage.Deleted:
		s.writeLast()
		s.must(s.admin.DeleteKeyspace(s.ctx, tenant))
	default:
		s.t.Fatal("the test cannot bring a keyspace to this stage")
	}
	time.Sleep(shipping)
	s.name = cmp.Or(s.view().NameOf(s.group), tenant)
}

// writeLast gives the subject a key that saved lacks, and its fence.
func (s *scene) writeLast() {
	s.put(s.name, "late")
	s.last = s.read(s.name)
	if s.isFenced {
		s.setFence(s.name, true)
	}
}

func (s *scene) setAside() {
	reply, err := ops.SetAside.Call(s.ctx, s.admin, ops.KeyspaceRequest{Keyspace: s.name})
	s.must(err)
	s.name = reply.Name
}

// interruptImport kills node 3 once its import has reserved the name.
func (s *scene) interruptImport() {
	importer := admintest.Of(s.Node(3).Host)
	go func() {
		_, _ = importer.ImportKeyspaceOf(s.ctx, tenant, catalog.Provenance{}, bytes.NewReader(s.saved))
	}()
	s.awaitInstant("the import begins", func() bool { return len(s.view().Imports) > 0 })
	s.group = s.view().Imports[0].ID
	s.crash(3)
}

// stallRestore has the last node build a successor, and holds that back from its swap.
func (s *scene) stallRestore() {
	if s.isFenced {
		s.setFence(tenant, true)
		time.Sleep(shipping)
		s.saved = s.savedState(tenant)
	}
	built := make(chan flotilla.GroupID)
	stall := func(_ context.Context, _, successor flotilla.GroupID) error {
		built <- successor
		<-s.ctx.Done()
		return errors.New("the test is over")
	}
	builder := admintest.Of(s.Node(flotilla.NodeID(s.nodes)).Host)
	restore := keyspaces.Replacement{Name: tenant, State: bytes.NewReader(s.saved), Confirm: stall}
	go func() { _, _, _ = builder.Lifecycle.Replace(s.ctx, restore) }()
	s.group = <-built
	time.Sleep(time.Second) // Node 1 learns of it.
	s.name = s.view().NameOf(s.group)
}

// crash ends a node at this very instant.
func (s *scene) crash(id flotilla.NodeID) {
	heal := s.Isolate(id)
	s.Kill(id)
	heal()
	s.reconnect()
}

// reconnect replaces the client by one that knows the running nodes.
func (s *scene) reconnect() {
	s.must(s.admin.Close())
	s.admin = s.Client()
}

// skip lets a long time pass while the nodes are down, since an idle day takes half a minute to
// simulate. A node does not count its downtime if it remembers its clock, so it is made to forget.
func (s *scene) skip(downtime time.Duration) {
	s.must(s.admin.Close())
	running := s.Running()
	for _, id := range running {
		dir := s.Node(id).Dir
		s.Kill(id)
		s.must(os.RemoveAll(filepath.Join(dir, clocks.File)))
	}
	time.Sleep(downtime)
	for _, id := range running {
		s.Restart(id)
	}
	time.Sleep(shipping)
	s.admin = s.Client()
}

func (s *scene) beginOutage() {
	s.must(os.Rename(s.place, s.place+".away"))
	s.inOutage = true
}

func (s *scene) endOutage() {
	if s.inOutage {
		s.must(os.Rename(s.place+".away", s.place))
		s.inOutage = false
	}
}

// view returns the catalog of the first running node.
func (s *scene) view() *catalog.View { return s.Node(s.Running()[0]).Host.View() }

func (s *scene) stageNow() stage.Stage { return s.view().StageOf(s.group) }

func (s *scene) must(err error) {
	s.t.Helper()
	testenv.Must(s.t, err)
}

// awaitInstant returns within a fraction of a message's delay from when done becomes true.
func (s *scene) awaitInstant(what string, done func() bool) {
	s.t.Helper()
	poll.Every(100*time.Microsecond).For(10*time.Second).Until(s.t, what, done)
}

// bounded returns the context for one command.
func (s *scene) bounded() context.Context { return testenv.Context(s.t, time.Minute) }

// others returns the running nodes but one.
func (s *scene) others(but flotilla.NodeID) []flotilla.NodeID {
	return slices.DeleteFunc(s.Running(), func(id flotilla.NodeID) bool { return id == but })
}
