package catalog

import (
	"bytes"
	"encoding/hex"
	"errors"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/google/go-cmp/cmp"

	"flotilla/raft/multiraft"
	"flotilla/raft/multiraft/machinetest"
	"flotilla/raft/wire"
)

func stateOf(t testing.TB, s *View) []byte {
	t.Helper()
	var b bytes.Buffer
	n, err := s.WriteState(&b)
	must(t, err)
	if n != int64(b.Len()) {
		t.Fatalf("%d bytes, said %d", b.Len(), n)
	}
	return b.Bytes()
}

// bootstrappedAs returns the catalog of another node of the test cluster, which has started twice.
func bootstrappedAs(t testing.TB, id wire.NodeID) (*Catalog, string) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "catalog.db")
	c := open(t, path, Options{})
	b := testBootstrap()
	b.Identity.NodeID, b.Identity.Generation = id, wire.Generation(id)
	must(t, c.Bootstrap(b))
	for range 2 {
		_, err := c.NextIncarnation()
		must(t, err)
	}
	return c, path
}

// applyEveryKind applies a command of every kind.
func applyEveryKind(t testing.TB, c *Catalog) {
	t.Helper()
	apply(t, c, 1, EpochBump{1}, RegisterNode{ID: 2, Generation: 2, Addr: "a:1", Version: "v1"}, ListNode{4, "n:4"})
	apply(t, c, 4, EpochBump{4}, CreateGroup{ID: 7, Voters: nodes(1, 2, 3)}, AssignShards{Claims: []Claim{{0, 99, 7}}})
	apply(
		t,
		c,
		4,
		AdmitNode{ID: 9, Generation: 5, Addr: "n:9"},
		PutToken{[32]byte{1}, 100, 10},
		SetNodeState{ID: 3, State: NodeRemoved},
		ReportMembers{ID: 7, Members: wire.Membership{Index: 4, Voters: nodes(1, 2), Learners: nodes(9)}},
		DeleteGroup{ID: 2},
	)
}

// After a restore the catalog has the snapshot's shared state and keeps the node's own records,
// also after a restart. It then applies commands as the snapshot's source does.
func TestRestoreReplacesTheState(t *testing.T) {
	source, _ := bootstrapped(t)
	applyEveryKind(t, source)
	c, path := bootstrappedAs(t, 2)
	apply(t, c, 1, EpochBump{1})
	was := c.View()
	commits := 0
	c.opts.beforeCommit = func() error {
		commits++
		return nil
	}
	must(t, c.Restore(50, bytes.NewReader(stateOf(t, source.View()))))
	want := *source.View()
	want.Identity = was.Identity
	want.Incarnation = was.Incarnation
	want.Applied = 50
	if diff := cmp.Diff(&want, c.View()); diff != "" || commits != 1 {
		t.Errorf("%d commits of %s", commits, diff)
	}

	must(t, c.Close())
	c = open(t, path, Options{})
	if diff := cmp.Diff(&want, c.View()); diff != "" {
		t.Errorf("after a restart: %s", diff)
	}

	further := []Change{
		EpochBump{5},
		SpendToken{Hash: [32]byte{1}, Now: 11, Node: 9},
		CreateGroup{Voters: nodes(1, 2)},
		RegisterNode{ID: 3, Generation: 9, Addr: "x:1"},
	}
	diff := cmp.Diff(apply(t, source, 5, further...), apply(t, c, 5, further...))
	if diff != "" || source.View().Digest() != c.View().Digest() {
		t.Errorf("goes on otherwise: %s", diff)
	}

	pure, err := was.Restored(50, bytes.NewReader(stateOf(t, &want)))
	must(t, err)
	if diff := cmp.Diff(want, pure); diff != "" {
		t.Errorf("without the file: %s", diff)
	}
}

// Nodes that applied the same commands write the same bytes, whatever their identity and however
// each counts entries without a command.
func TestEqualStatesAreEqualBytes(t *testing.T) {
	a, _ := bootstrapped(t)
	b, _ := bootstrappedAs(t, 3)
	c, _ := bootstrappedAs(t, 2)
	applyEveryKind(t, a)
	applyEveryKind(t, b)
	must(t, c.Restore(999, bytes.NewReader(stateOf(t, a.View()))))
	if !bytes.Equal(stateOf(t, a.View()), stateOf(t, b.View())) ||
		!bytes.Equal(stateOf(t, a.View()), stateOf(t, c.View())) {
		t.Error("equal states, different bytes")
	}
}

// A snapshot never lowers a monotonic counter, and a refusal changes neither the file nor the view.
func TestRestoreNeverGoesBack(t *testing.T) {
	c, path := bootstrapped(t)
	applyEveryKind(t, c)
	before, file := c.View(), fileBytes(t, path)
	for name, change := range map[string]func(*View){
		"epoch":      func(s *View) { s.Epoch-- },
		"epoch term": func(s *View) { s.EpochTerm-- },
		"topology":   func(s *View) { s.Topology.Version-- },
		"routing":    func(s *View) { s.Routing.Version-- },
	} {
		s := *before
		change(&s)
		if err := c.Restore(before.Applied+1, bytes.NewReader(stateOf(t, &s))); !errors.Is(err, ErrOlder) {
			t.Errorf("%s: %v", name, err)
		}
	}

	for _, at := range []wire.Index{0, 1, before.Applied} {
		if err := c.Restore(at, bytes.NewReader(stateOf(t, before))); !errors.Is(err, ErrOlder) {
			t.Errorf("applied index %d: %v", at, err)
		}
	}

	s := *before
	s.Settings.Groups++
	if err := c.Restore(before.Applied+1, bytes.NewReader(stateOf(t, &s))); err == nil {
		t.Error("another cluster's state is taken")
	}
	if c.View() != before || !bytes.Equal(fileBytes(t, path), file) {
		t.Error("a refusal changed something")
	}

	empty := open(t, filepath.Join(t.TempDir(), "catalog.db"), Options{})
	if err := empty.Restore(99, bytes.NewReader(stateOf(t, before))); !errors.Is(err, ErrUnborn) {
		t.Errorf("an unborn catalog: %v", err)
	}
}

func fileBytes(t testing.TB, path string) []byte {
	t.Helper()
	b, err := os.ReadFile(path)
	must(t, err)
	return b
}

// machine is group 0's machine without the file, as simulators have it.
type machine struct{ s View }

func (m *machine) Apply(batch []multiraft.Command) ([][]byte, error) {
	cmds := make([]Command, len(batch))
	for i, c := range batch {
		cmds[i] = Command{Index: c.Index, Term: c.Term, Data: c.Data}
	}
	next, results, err := m.s.After(batch[len(batch)-1].Index, cmds)
	m.s = next
	return results, err
}

func (m *machine) Query([]byte) ([]byte, error) { return nil, nil }

func (m *machine) Applied() wire.Index { return m.s.Applied }

func (m *machine) Freeze() (multiraft.Frozen, error) { return frozen{m.s}, nil }

func (m *machine) Restore(at wire.Index, state io.Reader) error {
	next, err := m.s.Restored(at, state)
	m.s = next
	return err
}

type frozen struct{ s View }

func (f frozen) WriteTo(w io.Writer) (int64, error) { return f.s.WriteState(w) }

func (f frozen) Close() error { return nil }

// The machine passes the engine's contract tests, with each instance on a different node.
func TestContract(t *testing.T) {
	id := wire.NodeID(0)
	machinetest.Run(t, machinetest.Harness{
		New: func(testing.TB) multiraft.Snapshotter {
			id = id%3 + 1
			b := testBootstrap()
			b.Identity.NodeID, b.Identity.Generation = id, wire.Generation(id)
			return &machine{b.view()}
		},
		Command: func(rng *rand.Rand) []byte {
			changes := someChanges()
			switch c := changes[rng.IntN(len(changes))].(type) {
			case EpochBump:
				return EpochBump{wire.Term(1 + rng.IntN(6))}.Append(nil)
			case ReportMembers:
				c.Members.Index += wire.Index(rng.IntN(1000))
				return c.Append(nil)
			case CreateGroup:
				c.ID = wire.GroupID(rng.IntN(9))
				return c.Append(nil)
			case DeleteGroup:
				c.ID = wire.GroupID(rng.IntN(12))
				return c.Append(nil)
			default:
				return c.Append(nil)
			}
		},
	})
}

// Killed at any write of a restore, the catalog is the old one or the new one with its applied
// index; the old one accepts the state again.
func TestRestoreKilledAtEveryWrite(t *testing.T) {
	source, _ := bootstrapped(t)
	applyEveryKind(t, source)
	state := stateOf(t, source.View())
	c, path := bootstrappedAs(t, 2)
	apply(t, c, 1, EpochBump{1})
	before, was := fileBytes(t, path), c.View()
	must(t, c.Restore(50, bytes.NewReader(state)))
	old, new := crashImages(before, fileBytes(t, path))
	if len(old) < 4 || len(new) != 8 {
		t.Fatalf("%d and %d images: the commit is not what this test thinks", len(old), len(new))
	}

	for i, image := range append(old, new...) {
		path := filepath.Join(t.TempDir(), "catalog.db")
		must(t, os.WriteFile(path, image, 0o600))
		killed := open(t, path, Options{})
		if i < len(old) {
			if diff := cmp.Diff(was, killed.View()); diff != "" {
				t.Errorf("killed at write %d: %s", i, diff)
			}
			must(t, killed.Restore(50, bytes.NewReader(state)))
		}
		if diff := cmp.Diff(c.View(), killed.View()); diff != "" {
			t.Errorf("killed at write %d: %s", i, diff)
		}
	}
}

// Whatever is not a whole and valid state is refused and changes nothing.
func TestRestoreRefuses(t *testing.T) {
	source, _ := bootstrapped(t)
	applyEveryKind(t, source)
	good := source.View()
	state := stateOf(t, good)
	c, path := bootstrappedAs(t, 2)
	before, file := c.View(), fileBytes(t, path)
	wantRefused := func(what string, r io.Reader) error {
		t.Helper()
		err := c.Restore(50, r)
		if err == nil {
			t.Fatalf("%s is taken", what)
		}
		return err
	}
	for n := range state {
		wantRefused("half a state", bytes.NewReader(state[:n]))
	}

	wantRefused("a state that goes on", io.MultiReader(bytes.NewReader(state), strings.NewReader("x")))
	lost := errors.New("the stream cannot be trusted")
	err := wantRefused("a stream that fails", io.MultiReader(bytes.NewReader(state), iotest.ErrReader(lost)))
	if !errors.Is(err, lost) {
		t.Errorf("got %v", err)
	}

	newer := bytes.Clone(state)
	newer[1] = byte(newestFormat() + 1)
	err = wantRefused("a newer format", bytes.NewReader(newer))
	if !errors.Is(err, ErrNewerFormat) || !strings.Contains(err.Error(), snapshotPathInErrors) {
		t.Errorf("got %v", err)
	}

	for name, change := range map[string]func(*View){
		"without groups":       func(s *View) { s.Groups = nil },
		"without this node":    func(s *View) { s.Topology.Nodes = s.Topology.Nodes[:1] },
		"routed to nowhere":    func(s *View) { s.Routing.Shards[5] = 77 },
		"tokens out of order":  func(s *View) { s.Tokens = []Token{{Hash: [32]byte{2}}, {Hash: [32]byte{1}}} },
		"without replication":  func(s *View) { s.Settings.Replication = 0 },
		"node with no address": func(s *View) { s.Topology.Nodes = append([]Node{{ID: 1}}, s.Topology.Nodes[1:]...) },
	} {
		s := *good
		change(&s)
		wantRefused(name, bytes.NewReader(stateOf(t, &s)))
	}

	own := wire.AppendUint(wire.AppendArray(nil, 3), sharedFormat)
	own = wire.AppendBytes(wire.AppendString(own, keyIdentity), good.appendRecord(nil, keyIdentity))
	wantRefused("another node's identity", bytes.NewReader(own))
	bomb := append([]byte{0x9d, 2, 0xa6}, "groups\xc6\xff\xff\xff\xff"...)
	wantRefused("a declared length", bytes.NewReader(bomb))
	wantRefused("an endless stream", io.MultiReader(bytes.NewReader(state), endless{}))
	if c.View() != before || !bytes.Equal(fileBytes(t, path), file) {
		t.Error("a refusal changed something")
	}
}

type endless struct{}

func (endless) Read(b []byte) (int, error) { return len(b), nil }

// States that earlier versions wrote come back; testdata is only ever added to.
func TestStatesOfOldFormats(t *testing.T) {
	b := testBootstrap()
	b.Identity.NodeID = 2
	now := b.view()
	text, err := os.ReadFile("testdata/state2.hex")
	must(t, err)
	two, err := hex.DecodeString(strings.Join(strings.Fields(string(text)), ""))
	must(t, err)
	source, _ := bootstrapped(t)
	applyEveryKind(t, source)
	if written := stateOf(t, source.View()); !bytes.Equal(two, written) {
		t.Errorf("a state without imports is written otherwise than in format 2; a new form needs a new format\n%x",
			written)
	}

	got, err := now.Restored(99, bytes.NewReader(two))
	if err != nil || got.Digest() != source.View().Digest() {
		t.Errorf("format 2: %v", err)
	}
}

// No bytes make a restore panic; an accepted state could be opened again.
func FuzzRestore(f *testing.F) {
	c, _ := bootstrapped(f)
	applyEveryKind(f, c)
	state := stateOf(f, c.View())
	f.Add(state)
	for i := 0; i < len(state); i += 7 {
		f.Add(append(bytes.Clone(state[:i]), 0xdd, 0xff, 0xff, 0xff, 0xff))
	}

	b := testBootstrap()
	was := b.view()
	f.Fuzz(func(t *testing.T, in []byte) {
		now, err := was.Restored(5, bytes.NewReader(in))
		if err != nil {
			return
		}
		must(t, now.validate())
		again, err := was.Restored(5, bytes.NewReader(stateOf(t, &now)))
		if diff := cmp.Diff(now, again); err != nil || diff != "" {
			t.Fatalf("%v %s", err, diff)
		}
	})
}
