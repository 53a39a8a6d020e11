//go:build integration

package library_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/iotest"

	"flotilla"
	"flotilla/internal/host/replica/owner"
	"flotilla/internal/host/steward"
	"flotilla/internal/inside"
	"flotilla/internal/testutil/testenv"
	"flotilla/snapshotstream"
)

// lineLog is a machine with a large state: each command is a line, a query summarises the lines.
type lineLog struct {
	lines    []string
	restored func() // by the machine's own goroutine
}

func (n *lineLog) Apply(batch []flotilla.Command) ([][]byte, error) {
	for _, c := range batch {
		n.lines = append(n.lines, string(c.Data))
	}
	return make([][]byte, len(batch)), nil
}

func (n *lineLog) Query([]byte) ([]byte, error) { return []byte(strings.Join(n.lines, "\n")), nil }

func (n *lineLog) Freeze() (flotilla.Frozen, error) {
	return frozenCounter{bytes.NewReader([]byte(strings.Join(n.lines, "\n")))}, nil
}

func (n *lineLog) Restore(_ flotilla.Index, state io.Reader) error {
	b, err := io.ReadAll(state)
	if err != nil {
		return err
	}
	if bytes.Contains(b, []byte("poison")) {
		return errors.New("poison")
	}
	n.lines = strings.Split(string(b), "\n")
	if n.restored != nil {
		n.restored()
	}
	return nil
}

func withLineLog(cfg *flotilla.Config) {
	cfg.SnapshotThreshold, cfg.SnapshotChunk = 16<<10, 4<<10
	cfg.Kinds = map[string]flotilla.Kind{
		"notes": {New: func(flotilla.GroupID) flotilla.StateMachine { return &lineLog{} }},
		"plain": {New: func(flotilla.GroupID) flotilla.StateMachine { return &counter{} }},
	}
}

// exported returns an export of a new group with n lines.
func exported(t *testing.T, c *testCluster, n int, more ...string) (export []byte, answer string) {
	t.Helper()
	id, err := c.hosts[1].Admin().CreateGroup(t.Context(), "notes", nil)
	check(t, err)
	var writers sync.WaitGroup
	for w := range 8 {
		writers.Go(func() {
			for i := w; i < n; i += 8 {
				_, err := propose(c.hosts[1], id, fmt.Sprintf("%d: %s", i, strings.Repeat("x", 40)))
				testenv.NoError(t, err)
			}
		})
	}

	writers.Wait()
	for _, m := range more {
		_, err := propose(c.hosts[1], id, m)
		check(t, err)
	}
	var out bytes.Buffer
	exportAnywhere(t, c, id, &out)
	return out.Bytes(), querySummary(t, c.hosts[1], id)
}

func querySummary(t *testing.T, h *flotilla.Host, id flotilla.GroupID) string {
	t.Helper()
	var answer []byte
	check(t, patiently.Retry(t.Context(), func(ctx context.Context) (err error) {
		answer, err = h.Group(id).Query(ctx, nil)
		return err
	}))
	return string(answer)
}

// checkImported returns an error unless group id has the state of answer on all nodes, and takes
// further writes.
func checkImported(t *testing.T, c *testCluster, id flotilla.GroupID, answer string) {
	t.Helper()
	for n, h := range c.hosts {
		if got := querySummary(t, h, id); got != answer {
			t.Fatalf("node %d: %d bytes instead of %d", n, len(got), len(answer))
		}
	}
	_, err := propose(c.hosts[1], id, "one more")
	check(t, err)
	if got := querySummary(t, c.hosts[1], id); got != answer+"\none more" {
		t.Fatal("it does not go on")
	}
	g, _ := c.hosts[1].View().FindGroup(id)
	if len(g.Members.Voters) != min(3, len(c.hosts)) || slices.Contains(c.hosts[1].Routing().Shards[:], id) {
		t.Fatalf("%+v", g)
	}
}

// An export becomes a group of its own, in the same cluster and in another one, and gives the same
// answers, while other groups take writes. The exported group is unchanged. Two concurrent imports
// do not mix.
func TestImportGroup(t *testing.T) { simulated(t, 3, testImportGroup) }

func testImportGroup(t *testing.T, c *testCluster) {
	c.change = withLineLog
	c.openAll()
	export, answer := exported(t, c, 3000)
	ctx, stop := context.WithCancel(t.Context())
	var load sync.WaitGroup
	load.Go(func() {
		for ctx.Err() == nil {
			add(t, c.hosts[2], 1, 1)
		}
	})
	ids := make([]flotilla.GroupID, 2)
	var both sync.WaitGroup
	for n := range ids {
		both.Go(func() {
			var err error
			ids[n], err = c.hosts[flotilla.NodeID(n+1)].Admin().ImportGroup(
				t.Context(), "notes", bytes.NewReader(export),
			)
			if err != nil {
				t.Error(err)
			}
		})
	}

	both.Wait()
	stop()
	load.Wait()
	if ids[0] == ids[1] || ids[0] < 4 || ids[1] < 4 {
		t.Fatalf("groups %v", ids)
	}

	for _, id := range ids {
		checkImported(t, c, id, answer)
	}
	if got := querySummary(t, c.hosts[1], 3); got != answer {
		t.Fatal("the group that was exported is another one")
	}

	other := c.another(1)
	other.change = withLineLog
	other.openAll()
	id, err := other.hosts[1].Admin().ImportGroup(t.Context(), "notes", bytes.NewReader(export))
	check(t, err)
	checkImported(t, other, id, answer)
	other.close(1)
	other.openAll()
	if got := querySummary(t, other.hosts[1], id); got != answer+"\none more" {
		t.Fatal("a restart changes it")
	}
}

// files lists what a node keeps of snapshots.
func files(t *testing.T, c *testCluster, node flotilla.NodeID) (names []string) {
	t.Helper()
	dir := c.DirOf(node)
	for _, sub := range []string{"snap", "recv"} {
		check(t, filepath.WalkDir(filepath.Join(dir, sub), func(path string, d os.DirEntry, err error) error {
			if rel, _ := filepath.Rel(dir, path); err == nil && rel != sub && !owner.IsMark(d.Name()) {
				names = append(names, rel)
			}
			if errors.Is(err, os.ErrNotExist) {
				return nil
			}
			return err
		}))
	}
	return names
}

// awaitCleanUp waits until node has no import under way, no files of a group that does not exist,
// and as many live groups as before.
func awaitCleanUp(t *testing.T, c *testCluster, node flotilla.NodeID, live []flotilla.GroupID) {
	t.Helper()
	patiently.Must(t, func() error {
		h := c.hosts[node]
		var stray []string
		for _, name := range files(t, c, node) {
			if !slices.ContainsFunc(live, func(g flotilla.GroupID) bool {
				return strings.HasPrefix(name, "snap/"+g.String())
			}) {
				stray = append(stray, name)
			}
		}

		replicas := len(h.Replicas())
		if len(h.View().Imports) == 0 && len(stray) == 0 && slices.Equal(h.Groups(), live) && replicas <= len(live) {
			return nil
		}
		return fmt.Errorf("imports %+v, files %v, groups %v instead of %v, %d replicas",
			h.View().Imports, stray, h.Groups(), live, replicas)
	})
}

// A refused import leaves nothing behind, and its error says why. Input that is no export does not
// even use up an id.
func TestImportRefused(t *testing.T) {
	c := newCluster(t, 1)
	c.change = withLineLog
	c.openAll()
	h := c.hosts[1]
	good, _ := exported(t, c, 200)
	bad, _ := exported(t, c, 3, "poison")
	live := h.Groups()
	var meta bytes.Buffer
	exportAnywhere(t, c, 0, &meta)
	flipped := bytes.Clone(good)
	flipped[len(flipped)/2] ^= 1
	newer := bytes.Clone(good)
	newer[7]++
	before := len(h.View().Groups)
	for what, try := range map[string]struct {
		kind string
		r    io.Reader
		code flotilla.Code
		is   error
	}{
		"nothing":      {"notes", strings.NewReader(""), flotilla.CodeBadRequest, snapshotstream.ErrCorrupt},
		"cut off":      {"notes", bytes.NewReader(good[:len(good)-1]), flotilla.CodeBadRequest, snapshotstream.ErrCorrupt},
		"going on":     {"notes", io.MultiReader(bytes.NewReader(good), strings.NewReader("x")), flotilla.CodeBadRequest, snapshotstream.ErrCorrupt},
		"flipped":      {"notes", bytes.NewReader(flipped), flotilla.CodeBadRequest, snapshotstream.ErrCorrupt},
		"other header": {"notes", bytes.NewReader(newer), flotilla.CodeBadRequest, snapshotstream.ErrCorrupt},
		"group 0":      {"notes", &meta, flotilla.CodeBadRequest, nil},
		"no such kind": {"queue", bytes.NewReader(good), flotilla.CodeBadRequest, nil},
		"lost source":  {"notes", io.MultiReader(bytes.NewReader(good[:9000]), iotest.ErrReader(io.ErrNoProgress)), 0, io.ErrNoProgress},
	} {
		id, err := h.Admin().ImportGroup(t.Context(), try.kind, try.r)
		if id != 0 || err == nil || flotilla.CodeOf(err) != try.code || try.is != nil && !errors.Is(err, try.is) {
			t.Errorf("%s: group %d, %v", what, id, err)
		}
		awaitCleanUp(t, c, 1, live)
	}

	if now := len(h.View().Groups); now != before {
		t.Errorf("%d groups instead of %d", now, before)
	}
	for what, try := range map[string]struct {
		kind string
		r    []byte
		says string
	}{
		"machine without snapshots":      {"plain", good, "Snapshotter"},
		"state that the machine refuses": {"notes", bad, "poison"},
	} {
		id, err := h.Admin().ImportGroup(t.Context(), try.kind, bytes.NewReader(try.r))
		if id != 0 || flotilla.CodeOf(err) != flotilla.CodeBadRequest || !strings.Contains(err.Error(), try.says) {
			t.Errorf("%s: group %d, %v", what, id, err)
		}
		awaitCleanUp(t, c, 1, live)
	}

	id, err := h.Admin().ImportGroup(t.Context(), "notes", bytes.NewReader(good))
	check(t, err)
	if want := flotilla.GroupID(before + 2); id != want { // Two tombstones
		t.Errorf("group %d, want %d", id, want)
	}
}

// TestImportCutOff: a node that stops in the middle of an import, at any of its steps, has nothing
// of it after the next start, or all; and it can be done again.
func TestImportCutOff(t *testing.T) {
	for _, step := range []string{"staged", "reserved", "named", "restored", "announced"} {
		t.Run(step, func(t *testing.T) { cutOffAt(t, step) })
	}
}

func cutOffAt(t *testing.T, step string) {
	c := newCluster(t, 1)
	armed := ""
	var made sync.Map // groups of this kind, since it was emptied
	reached, never := make(chan struct{}), make(chan struct{})
	var parked sync.WaitGroup
	defer parked.Wait()
	defer close(never)

	here := func(at string) {
		if armed == at { // the process ends here, so this goroutine must not continue
			armed = ""
			close(reached)
			<-never
			runtime.Goexit()
		}
	}
	c.change = func(cfg *flotilla.Config) {
		withLineLog(cfg)
		cfg.Kinds["notes"] = flotilla.Kind{New: func(g flotilla.GroupID) flotilla.StateMachine {
			made.Store(g, true)
			here("reserved")
			return &lineLog{restored: func() { here("restored") }}
		}}
	}
	c.openAll()
	export, answer := exported(t, c, 500)
	live := c.hosts[1].Groups()
	h := c.hosts[1]
	armed = step
	if step == "named" {
		armed = "reserved" // and its snapshot is made below
	}

	r := io.MultiReader(bytes.NewReader(export), readerFunc(func([]byte) (int, error) {
		here("staged")
		return 0, io.EOF
	}))
	parked.Go(func() { _, _ = h.Admin().ImportGroup(context.Background(), "notes", r) })
	if step == "announced" {
		for v := range h.Topology(t.Context()) {
			if g, found := v.FindGroup(live[len(live)-1] + 1); found && !g.Deleted {
				live = append(live, g.ID)
				break
			}
		}
	} else {
		<-reached
	}

	check(t, h.Kill())
	delete(c.hosts, 1)
	if step == "named" {
		store, err := snapshotstream.Open(snapshotstream.Config{Dir: c.DirOf(1)})
		check(t, err)
		w, err := store.Create(snapshotstream.State{
			Group:      live[len(live)-1] + 1,
			Index:      9,
			Term:       1,
			Membership: h.View().Groups[1].Members,
		})
		check(t, err)
		_, err = w.Commit()
		check(t, err)
	}

	if step != "announced" && len(files(t, c, 1)) == 0 {
		t.Error("nothing was begun: this test would check nothing")
	}
	made.Clear()
	c.openAll()
	if _, known := made.Load(live[len(live)-1] + 1); step == "restored" && !known {
		t.Error("its replica has a machine of another kind: group 0 may have made it a group")
	}

	awaitCleanUp(t, c, 1, live)
	if step == "announced" {
		checkImported(t, c, live[len(live)-1], answer)
	}
	id, err := c.hosts[1].Admin().ImportGroup(t.Context(), "notes", bytes.NewReader(export))
	check(t, err)
	checkImported(t, c, id, answer)
}

type readerFunc func([]byte) (int, error)

func (f readerFunc) Read(b []byte) (int, error) { return f(b) }

// TestCancelledImportLeavesNothing: an import that is cancelled, or whose group an operator deletes
// meanwhile, leaves nothing either.
func TestCancelledImportLeavesNothing(t *testing.T) {
	c := newCluster(t, 1)
	var meanwhile func(flotilla.GroupID)
	var before func()
	c.change = func(cfg *flotilla.Config) {
		withLineLog(cfg)
		kinds := maps.Clone(cfg.Kinds)
		kinds["notes"] = flotilla.Kind{New: func(g flotilla.GroupID) flotilla.StateMachine {
			if before != nil {
				before()
			}
			return &lineLog{restored: func() {
				if meanwhile != nil {
					meanwhile(g)
				}
			}}
		}}
		cfg.Kinds = kinds
	}
	c.openAll()
	h := c.hosts[1]
	export, _ := exported(t, c, 500)
	live := h.Groups()
	meanwhile = func(id flotilla.GroupID) { check(t, h.Admin().DeleteGroup(t.Context(), id)) }
	id, err := h.Admin().ImportGroup(t.Context(), "notes", bytes.NewReader(export))
	if id != 0 || err == nil {
		t.Errorf("deleted: group %d, %v", id, err)
	}

	awaitCleanUp(t, c, 1, live)
	ctx, leave := context.WithCancel(t.Context())
	meanwhile = func(flotilla.GroupID) { leave() }
	if id, err := h.Admin().ImportGroup(ctx, "notes", bytes.NewReader(export)); id != 0 || err == nil {
		t.Errorf("left: group %d, %v", id, err)
	}

	awaitCleanUp(t, c, 1, live)
	ctx, leave = context.WithCancel(t.Context())
	meanwhile, before = nil, leave // the log is created after the caller has left
	if id, err := h.Admin().ImportGroup(ctx, "notes", bytes.NewReader(export)); id != 0 || err == nil {
		t.Errorf("left before the log was there: group %d, %v", id, err)
	}
	awaitCleanUp(t, c, 1, live)
}

// The group comes back while its successor is imported, or just after the keys were routed there.
func TestSucceedGroupSparesAGroupThatHasComeBack(t *testing.T) {
	simulated(t, 1, func(t *testing.T, c *testCluster) {
		c.change = func(cfg *flotilla.Config) {
			withLineLog(cfg)
			cfg.NewMachine = cfg.Kinds["notes"].New
		}
		c.openAll()
		export, _ := exported(t, c, 3)
		h := c.hosts[1]
		old := h.View().Routing.Shards[0]
		for _, confirmations := range []int{0, 1} {
			calls := 0
			confirm := func(context.Context) error {
				calls++
				if calls > confirmations {
					return io.ErrClosedPipe
				}
				return nil
			}
			how := steward.Succession{State: bytes.NewReader(export), Confirm: confirm}
			_, err := inside.Admin(h).SucceedGroup(t.Context(), old, how)
			g, _ := h.View().FindGroup(old)
			isRouted := h.View().Routing.Shards[0] == old
			if calls != confirmations+1 || err == nil || g.Deleted || isRouted != (confirmations == 0) {
				t.Errorf("after %d confirmations: %v; deleted: %t, routed: %t", confirmations, err, g.Deleted, isRouted)
			}
		}
	})
}
