package backup_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/format/level"
	"flotilla/internal/format/mvccwire"
	testprobe "flotilla/internal/host/probe"
	"flotilla/internal/node"
	"flotilla/internal/testutil/noderig"
	"flotilla/internal/testutil/poll"
	"flotilla/internal/testutil/testenv"
	"flotilla/internal/util/syncutil"
	"flotilla/server/backup"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/progress"
	"flotilla/server/backup/internal/read"
	"flotilla/server/backup/internal/records"
	"flotilla/server/backup/internal/ship"
	"flotilla/server/backup/internal/timeline"
)

func TestMain(m *testing.M) {
	testenv.UseFastDir()
	testenv.SaveCPU()
	// The channel of the shared encoder must not belong to one test's bubble.
	_ = (&records.ObjectWriter{Out: io.Discard}).AddSmall(records.Extent{}, records.Ties{}, nil)
	m.Run()
}

// cluster is some nodes on a simulated network, with real files. Its backup goes to a directory.
type cluster struct {
	*noderig.Cluster[*ship.Shipper]
	t *testing.T
	// nodes is the rig's map of running nodes.
	nodes  map[flotilla.NodeID]*ship.Shipper
	kills  map[*ship.Shipper]func() error
	source backup.Source
	// change, if set, edits a node's configuration.
	change func(*flotilla.Config)
	// top, unless 0, is the highest upgrade level that the nodes know.
	top level.Level
	// wallClock, if set, returns the wall clock of a node.
	wallClock func(flotilla.NodeID) func() time.Time
	// probe is that of the node that was started last.
	probe *testprobe.Node
	// lastBeats has the last tokens that the killed nodes have known.
	lastBeats []string
}

// newCluster returns one whose nodes are not started yet.
func newCluster(t *testing.T, nodes int) *cluster {
	c := &cluster{t: t, kills: map[*ship.Shipper]func() error{}}
	c.Cluster = noderig.New(noderig.Simulate(t, noderig.PeerDelay), noderig.Options[*ship.Shipper]{
		Nodes:    nodes,
		Start:    c.startNode,
		Kill:     func(s *ship.Shipper) error { return c.kills[s]() },
		Validity: 1000 * time.Hour,
	})
	c.nodes = c.Nodes
	c.source = backup.Source{URL: filepath.Join(c.Dir, "bucket"), TempDir: c.Dir}
	return c
}

// simulate runs f with a new cluster on a simulated clock.
func simulate(t *testing.T, nodes int, f func(*testing.T, *cluster)) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, nodes)
		defer c.killAll()
		f(t, c)
	})
}

// simulateRunning is simulate with all nodes started.
func simulateRunning(t *testing.T, nodes int, f func(*testing.T, *cluster)) {
	simulate(t, nodes, func(t *testing.T, c *cluster) {
		c.startAll()
		f(t, c)
	})
}

// simulateAt is simulateRunning for nodes that know the upgrade levels up to top.
func simulateAt(t *testing.T, top level.Level, nodes int, f func(*testing.T, *cluster)) {
	simulate(t, nodes, func(t *testing.T, c *cluster) {
		c.top = top
		c.startAll()
		f(t, c)
	})
}

// raiseTo takes the cluster to an upgrade level.
func (c *cluster) raiseTo(to level.Level) {
	c.retry(func(ctx context.Context, s *ship.Shipper) error {
		_, err := s.Host.Group(0).Propose(ctx, catalog.RaiseLevel{To: to}.Append(nil))
		if reached := s.Host.View().Level(); err == nil && reached != to {
			err = fmt.Errorf("the cluster is at level %d", reached)
		}
		return err
	})
}

var check = testenv.Must

func (c *cluster) wait(d time.Duration) { _ = syncutil.Sleep(c.t.Context(), d) }

func (c *cluster) startNode(id flotilla.NodeID) (*ship.Shipper, error) {
	cfg := c.Config(id, flotilla.Config{
		Groups:          1,
		FoundingWait:    -1,
		Heartbeat:       500 * time.Millisecond,
		ElectionTimeout: 3 * time.Second,
		Logger:          slog.New(slog.NewTextHandler(c.t.Output(), nil)),
	})
	if c.change != nil {
		c.change(&cfg)
	}
	c.probe = &testprobe.Node{TopLevel: c.top}
	if c.wallClock != nil {
		c.probe.WallClock = c.wallClock(id)
	}
	n, err := node.Start(testprobe.With(c.t.Context(), c.probe), node.Config{Host: cfg})
	if err != nil {
		return nil, err
	}
	s := backup.Jobs(n.Shipper())
	c.kills[s] = n.Kill
	for _, token := range c.lastBeats {
		s.Heartbeats.Remember(token)
	}
	return s, nil
}

func (c *cluster) startAll() {
	for id := range c.Addrs {
		c.Start(id)
	}
	for _, s := range c.nodes {
		<-s.Host.Ready()
	}
	if c.top != 0 {
		c.raiseTo(c.top)
	}
}

// kill is Kill, except that the nodes which start later know the last beats. So they need not wait
// for the heartbeat to lapse.
func (c *cluster) kill(id flotilla.NodeID) {
	s := c.nodes[id]
	c.Kill(id)
	s.Heartbeats.Mu.Lock()
	defer s.Heartbeats.Mu.Unlock()
	if n := len(s.Heartbeats.Own); n > 0 {
		c.lastBeats = append(c.lastBeats, s.Heartbeats.Own[max(n-2, 0):]...)
	}
}

func (c *cluster) killAll() {
	for id := range c.nodes {
		c.kill(id)
	}
}

// ignoreHeartbeat makes the node behave as one of version 0.9, which neither sends nor reads it.
func ignoreHeartbeat(s *ship.Shipper) {
	t, _ := s.Open(s.Host.View().Backup())
	defer t.Close()
	s.Heartbeats.Watch(timeline.HeartbeatNameOf(t)).Turn <- struct{}{}
	s.Heartbeats.Update(timeline.HeartbeatNameOf(t), func(seen *contents.Sighting) {
		*seen = contents.Sighting{WasRead: true, LookedAt: time.Now().Add(24 * time.Hour)}
	})
}

// retry tries the running nodes until try succeeds.
func (c *cluster) retry(try func(context.Context, *ship.Shipper) error) {
	c.t.Helper()
	poll.Every(100*time.Millisecond).For(2*time.Minute).Must(c.t, func() error {
		err := errors.New("no node runs")
		for _, s := range c.nodes {
			ctx, cancel := context.WithTimeout(c.t.Context(), 30*time.Second)
			err = try(ctx, s)
			cancel()
			if err == nil {
				break
			}
		}
		return err
	})
}

func (c *cluster) create(name string) (id flotilla.GroupID) {
	c.t.Helper()
	c.retry(func(ctx context.Context, s *ship.Shipper) (err error) {
		id, err = s.Host.Admin().CreateKeyspace(ctx, name)
		if errors.Is(err, flotilla.ErrNameReserved) {
			testenv.NoError(c.t, s.Host.Admin().ReuseKeyspaceName(ctx, name, flotilla.ReuseOptions{KeepCertificates: true}))
			id, err = s.Host.Admin().CreateKeyspace(ctx, name)
		}
		return err
	})
	return id
}

// configure starts the backup, and waits until it has its first bases.
func (c *cluster) configure(b catalog.Backup) {
	c.t.Helper()
	b.To = c.source.URL
	c.retry(func(ctx context.Context, s *ship.Shipper) error { return s.Configurer.Configure(ctx, b) })
	c.wait(2*contents.ShipInterval + time.Second)
}

// createBackedUp creates a keyspace, and then turns the backup on with its default settings.
func (c *cluster) createBackedUp(name string) flotilla.GroupID {
	c.t.Helper()
	g := c.create(name)
	c.configure(catalog.Backup{})
	return g
}

// leader returns the node that leads a group, once that can serve it.
func (c *cluster) leader(g flotilla.GroupID) (leader *ship.Shipper) {
	c.t.Helper()
	c.retry(func(ctx context.Context, s *ship.Shipper) error {
		_, err := s.Host.Group(g).Query(ctx, mvccwire.Request(mvccwire.OpSummary, nil))
		if r, _ := s.Host.Replica(g); err == nil && r.Leader != s.Host.NodeID() {
			err = errors.New("no leader")
		}
		leader = s
		return err
	})
	return leader
}

// recordedState is a keyspace's state right after a command.
type recordedState struct {
	time     time.Time
	revision int64
	sum      [32]byte
}

// apply has a keyspace apply a command, and lets enough time pass for the next one to get a
// later time.
func (c *cluster) apply(g flotilla.GroupID, command []byte) (m recordedState) {
	c.t.Helper()
	c.retry(func(ctx context.Context, _ *ship.Shipper) error {
		s := c.leader(g)
		_, err := s.Keyspaces.Propose(ctx, s.Host.Group(g), command)
		return err
	})
	c.retry(func(ctx context.Context, _ *ship.Shipper) error {
		// asked again: if the leader has changed, the first node has forwarded the command, and may
		// not have applied it yet
		s := c.leader(g)
		h, err := s.Keyspaces.Lifecycle().HashGroup(ctx, g)
		m.sum = h.Sum
		if err == nil {
			_, m.revision = s.Keyspaces.Store().Lookup(g).Latest()
		}
		return err
	})
	c.wait(time.Second)
	m.time = time.Now()
	c.wait(2 * progress.AppliedPointMillis * time.Millisecond)
	return m
}

// putAndShip has a keyspace apply a put, and waits until the backup has it.
func (c *cluster) putAndShip(g flotilla.GroupID, value string) recordedState {
	c.t.Helper()
	state := c.apply(g, put("k", value, 0))
	c.wait(contents.ShipInterval)
	return state
}

func put(key, value string, lease int64) []byte {
	return mvccwire.Request(mvccwire.OpPut, mvccwire.AppendInt(
		mvccwire.AppendBytes(mvccwire.AppendBytes(nil, 1, []byte(key)), 2, []byte(value)), 3, lease,
	))
}

// setBucketUp takes the directory away from the nodes or gives it back, as a mount would.
func (c *cluster) setBucketUp(up bool) {
	c.t.Helper()
	from, to := c.source.URL, c.source.URL+".away"
	if up {
		from, to = to, from
	}
	if err := os.Rename(from, to); !errors.Is(err, os.ErrNotExist) {
		check(c.t, err)
	}
}

func (c *cluster) reader() *backup.Reader {
	c.t.Helper()
	r, err := backup.Open(c.t.Context(), c.source)
	check(c.t, err)
	c.t.Cleanup(r.Close)
	return r
}

// restored returns the state of a keyspace at m, as the backup has it.
func (c *cluster) restored(name string, m contents.Moment) (recordedState, error) {
	s, err := c.reader().Restore(c.t.Context(), name, m)
	if err != nil {
		return recordedState{}, err
	}
	defer s.Close()
	// A deletion ends with a seal and a retirement, which every restore drops.
	unseal := flotilla.Command{Index: s.Replayed().Index + 1, Term: s.Replayed().Term, Data: mvccwire.Unseal(mvccwire.NoSuccessor)}
	unretire := flotilla.Command{Index: s.Replayed().Index + 2, Term: s.Replayed().Term, Data: mvccwire.Retire(false)}
	if _, err := s.Replayed().Machine.Apply([]flotilla.Command{unseal, unretire}); err != nil {
		return recordedState{}, err
	}
	sum, err := s.Replayed().Sum()
	return recordedState{s.Time, s.Revision, sum}, err
}

func (c *cluster) expect(name string, m contents.Moment, want recordedState) {
	c.t.Helper()
	if got, err := c.restored(name, m); err != nil || got.sum != want.sum {
		c.t.Errorf("%s at %+v: revision %d with hash %.4x, %v; want revision %d with hash %.4x",
			name, m, got.revision, got.sum, err, want.revision, want.sum)
	}
}

// verify verifies the backup, and returns how many bases were compared, and what is not intact.
func (c *cluster) verify() (compared int, faults error) {
	c.t.Helper()
	check(c.t, c.reader().Verify(c.t.Context(), "", nil, func(v read.Verdict) {
		faults, compared = errors.Join(faults, v.Err), compared+v.Compared
	}))
	return compared, faults
}

// sort has a node sort the packs now.
func (c *cluster) sort() {
	c.t.Helper()
	c.retry(func(ctx context.Context, s *ship.Shipper) error {
		t, err := s.Open(s.Host.View().Backup())
		if err != nil {
			return err
		}
		return s.Sorter.SortPacks(ctx, t)
	})
}

// files returns the files of the backup below the cluster's folder that match a pattern.
func (c *cluster) files(pattern string) []string {
	c.t.Helper()
	files, err := filepath.Glob(filepath.Join(c.source.URL, "*", pattern))
	check(c.t, err)
	return files
}

func (c *cluster) requests() (n int64) {
	for _, s := range c.nodes {
		n += s.Requests.Load()
	}
	return n
}

func (c *cluster) findings() (codes []string) {
	for _, s := range c.nodes {
		for _, f := range s.Reporter.Findings() {
			codes = append(codes, f.Code)
		}
	}
	return codes
}

// historiesNamed returns the whole history of each group that has had a name, oldest first.
func historiesNamed(ctx context.Context, r *backup.Reader, name string) ([]*contents.History, error) {
	a, err := r.Stored().ReadAccount(ctx, contents.Question{Names: []string{name}, Need: contents.WholeHistory})
	if err != nil {
		return nil, err
	}
	return a.Histories, nil
}

// newestSnapshots returns the newest snapshot of each group, from a listing.
func newestSnapshots(ctx context.Context, r *backup.Reader) (map[flotilla.GroupID]contents.Piece, error) {
	newest := map[flotilla.GroupID]contents.Piece{}
	folder := records.GroupsFolder(r.Stored().TimelineID)
	return newest, contents.EachHistory(ctx, r.Stored().Bucket, r.Stored().TimelineID, folder, func(history *contents.History) error {
		newest[history.ID().Group] = contents.LastPiece(history.OfKind(records.KindSnapshot))
		return nil
	})
}
