package server

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"flotilla/catalog"
	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
	"flotilla/snapshotstream/archive"
)

// snapshotOf returns a snapshot of group g with n bytes of state.
func snapshotOf(t testing.TB, g wire.GroupID, n int) (file, state []byte) {
	t.Helper()
	state = make([]byte, n)
	for i := range state {
		state[i] = byte(rand.Uint32())
	}
	return encodedOf(t, g, state), state
}

// encodedOf is a snapshot of group g with that state.
func encodedOf(t testing.TB, g wire.GroupID, state []byte) []byte {
	t.Helper()
	at := snapshotstream.State{
		Group:      g,
		Index:      9,
		Term:       2,
		Membership: wire.Membership{Voters: []wire.NodeID{1, 2, 3}},
		Epoch:      7,
	}
	h := must[snapshotstream.Header](t)(snapshotstream.HeaderOf(at, bytes.NewReader(state), 64<<10))
	var b bytes.Buffer
	enc := must[*snapshotstream.Encoder](t)(snapshotstream.NewEncoder(&b, h))
	_, err := enc.Write(state)
	check(t, err)
	check(t, enc.Close())
	return b.Bytes()
}

// setExport has every node of c export what export writes.
func (c *fakeCluster) setExport(export func(ctx context.Context, g wire.GroupID, w io.Writer) error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, n := range c.nodes {
		n.exports = export
	}
}

// fetchExport fetches a group and returns its state.
func fetchExport(ctx context.Context, cl *client.Client, g wire.GroupID) (state []byte, err error) {
	err = cl.Export(ctx, g, func(r io.Reader) error {
		d, err := snapshotstream.NewDecoder(r)
		if err == nil {
			state, err = io.ReadAll(d)
		}
		return err
	})
	return state, err
}

// TestExport: a client gets a group's whole state, whichever node leads the group, from the empty
// one to many chunks.
func TestExport(t *testing.T) {
	c := newCluster(t, newBackend(4), 3, defaultLimits())
	files, states := map[wire.GroupID][]byte{}, map[wire.GroupID][]byte{}
	for g, n := range map[wire.GroupID]int{1: 0, 2: 100, 3: protocol.MaxPieceBytes, 4: 9<<20 + 5} {
		files[g], states[g] = snapshotOf(t, g, n)
	}
	c.setExport(func(_ context.Context, g wire.GroupID, w io.Writer) error {
		_, err := w.Write(files[g])
		return err
	})
	cl := c.dial(t, c.nodes[0])
	for g, want := range states {
		if got, err := fetchExport(t.Context(), cl, g); err != nil || !bytes.Equal(got, want) {
			t.Errorf("group %d: %d bytes of %d, %v", g, len(got), len(want), err)
		}
	}
}

// catalogOf is the state of a group 0 that knows groups 1 to n, of index 9 as its snapshot.
func catalogOf(t testing.TB, n int) []byte {
	t.Helper()
	c := &catalog.View{
		Settings:  catalog.Settings{Groups: uint64(n), Replication: 3},
		Topology:  catalog.Topology{Version: 1},
		Routing:   catalog.Routing{Version: 1},
		Applied:   9,
		Epoch:     7,
		EpochTerm: 2,
	}
	for id := range wire.NodeID(3) {
		c.Topology.Nodes = append(c.Topology.Nodes, catalog.Node{
			ID:    id + 1,
			Addr:  fmt.Sprintf("n%d:1", id),
			State: catalog.NodeListed,
		})
	}

	for g := range wire.GroupID(n + 1) {
		c.Groups = append(c.Groups, catalog.Group{ID: g, Voters: []wire.NodeID{1, 2, 3}}.Founded())
	}
	for i := range c.Routing.Shards {
		c.Routing.Shards[i] = 1
	}

	var b bytes.Buffer
	_, err := c.WriteState(&b)
	check(t, err)
	return b.Bytes()
}

// TestSave: a cluster is saved to one file although every snapshot is interrupted once. The
// reported progress adds up, and an error in writing the file is returned unchanged.
func TestSave(t *testing.T) {
	c := newCluster(t, newBackend(4), 3, defaultLimits())
	files, states := map[wire.GroupID][]byte{}, map[wire.GroupID][]byte{}
	for g := range wire.GroupID(5) {
		files[g], states[g] = snapshotOf(t, g, 1+int(g)<<20)
	}

	files[0], states[0] = encodedOf(t, 0, catalogOf(t, 4)), catalogOf(t, 4)
	c.mu.Lock()
	c.mu.leaders[0] = 2
	c.mu.Unlock()
	tries := map[wire.GroupID]int{}
	var mu sync.Mutex
	c.setExport(func(_ context.Context, g wire.GroupID, w io.Writer) error {
		mu.Lock()
		tries[g]++
		file := files[g]
		if tries[g] == 1 {
			file = file[:len(file)/2]
		}
		mu.Unlock()
		_, err := w.Write(file)
		return err
	})
	path := filepath.Join(t.TempDir(), "file")
	m := archive.Manifest{ClusterID: wire.ClusterID{1}, Cluster: "test", Saved: time.Unix(1, 0).UTC()}
	f := must[*archive.File](t)(archive.Create(path, m, archive.Fresh))
	var saved int
	var last client.Saving
	headers, err := c.dial(t).Save(t.Context(), f, func(now client.Saving) {
		if now.Saved {
			saved++
		}
		last = now
	})
	if err != nil || len(headers) != 5 || saved != 5 || last.Nth != 5 || last.Of != 5 || last.Done != last.Total {
		t.Fatalf("%d groups, %d told, %+v, %v", len(headers), saved, last, err)
	}

	r := must[*archive.Reader](t)(archive.NewReader(must[*os.File](t)(os.Open(path))))
	for g, err := r.Next(); err != io.EOF; g, err = r.Next() {
		check(t, err)
		state, err := io.ReadAll(g)
		if err != nil || !bytes.Equal(state, states[g.Group]) || tries[g.Group] != 2 {
			t.Errorf("group %d: %d bytes of %d after %d tries, %v",
				g.Group, len(state), len(states[g.Group]), tries[g.Group], err)
		}
	}

	f = must[*archive.File](t)(archive.Create(path, m, archive.Replace))
	check(t, f.Abort())
	if _, err := c.dial(t).Save(t.Context(), f, nil); !errors.Is(err, os.ErrClosed) {
		t.Errorf("a file that is closed: %v", err)
	}
}
