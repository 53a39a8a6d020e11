package flotilla_test

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"flotilla"
	"flotilla/mvcc/mvccwire"
	"flotilla/snapshotstream"
)

// The attempts that failed while the only lender was down must not count against the first one that could succeed.
func TestSoundReplicaThatStartsLateMendsTheOthers(t *testing.T) {
	withLargeKeyspace(t, func(t *testing.T, k *largeKeyspace) {
		k.awaitAllKeys(1, 2, 3)
		k.stops[1]()
		k.lose(2, 3)
		time.Sleep(time.Minute)
		k.start(1)
		time.Sleep(5 * time.Minute)
		for id := flotilla.NodeID(2); id <= 3; id++ {
			if s, _ := k.hosts[id].Replica(k.id); s.Err != nil {
				t.Errorf("five minutes after the sound replica has started, node %d says: %v", id, s.Err)
			}
		}
	})
}

// This is TestStateIsBorrowedFromAReplicaThatHasEnough, but it also asks whether the state was borrowed.
func TestStateIsBorrowedOnceALenderIsBack(t *testing.T) {
	withLargeKeyspace(t, func(t *testing.T, k *largeKeyspace) {
		k.leaveBehind(1)
		k.awaitAllKeys(2, 3)
		before, _ := k.hosts[2].View().FindGroup(k.id)
		k.stops[3]()
		k.lose(2)
		k.start(1)
		time.Sleep(time.Minute)
		k.start(3)
		k.awaitAllKeys(1, 2, 3)
		if after, _ := k.hosts[2].View().FindGroup(k.id); after.Members.Index != before.Members.Index {
			t.Errorf("a replica was made anew: %+v", after.Members)
		}
	})
}

// One file has damage that no read has met. The sound replicas must not go before the one that stays has a copy.
func TestFewerVotersLoseNoKeyToOneRottenFile(t *testing.T) {
	for rotten := flotilla.NodeID(1); rotten <= 3; rotten++ { // one of them stays
		t.Run(rotten.String(), func(t *testing.T) {
			withLargeKeyspace(t, func(t *testing.T, k *largeKeyspace) {
				k.awaitAllKeys(1, 2, 3)
				k.stops[rotten]()
				file := filepath.Join(k.dirOf(rotten), flotilla.KeyspaceDir, k.id.String()+".tree")
				b, err := os.ReadFile(file)
				check(t, err)
				check(t, os.WriteFile(file, bytes.ReplaceAll(b, []byte("value 7 "), []byte("value 8 ")), 0o600))
				k.start(rotten)
				time.Sleep(10 * time.Second)
				check(t, k.hosts[1].Admin().SetKeyspace(t.Context(), "a", "replication", "1"))
				time.Sleep(5 * time.Minute)
				g, _ := k.hosts[1].View().FindGroup(k.id)
				got, err := k.hosts[g.Members.Voters[0]].Group(k.id).QueryStale(t.Context(), etcdRequest(mvccwire.OpRange, "k", "l"))
				if n := bytes.Count(got, []byte("value ")); n != k.keys {
					left, _ := filepath.Glob(filepath.Join(filepath.Dir(k.dirOf(1)), "*", flotilla.KeyspaceDir, "*"))
					t.Errorf("voters %v have %d of %d keys: %v; the files that are left: %v", g.Members.Voters, n, k.keys, err, left)
				}
			})
		})
	}
}

// interrupted is a buffer that calls first before its first write.
type interrupted struct {
	got   bytes.Buffer
	first func()
}

func (w *interrupted) Write(p []byte) (int, error) {
	if first := w.first; first != nil {
		w.first = nil
		first()
	}
	return w.got.Write(p)
}

// The scrub sets a damaged snapshot aside while an export reads it.
func TestExportDoesNotBeginAgainAfterItHasWritten(t *testing.T) {
	simulated(t, 1, func(t *testing.T, c *testCluster) {
		defer c.openWithStore(1)()
		c.await(1)
		id, err := c.hosts[1].Admin().CreateKeyspace(t.Context(), "a")
		check(t, err)
		_, err = propose(c.hosts[1], id, string(etcdRequest(mvccwire.OpPut, "k", strings.Repeat("v", 1<<20))))
		check(t, err)
		w := &interrupted{first: func() {
			for _, file := range (&largeKeyspace{testCluster: c, id: id}).copies(1) {
				damage(t, file, 900<<10, 1)
			}
			_, err := propose(c.hosts[1], id, string(etcdRequest(mvccwire.OpPut, "l", "v")))
			check(t, err)
			c.hosts[1].ScrubPass(t.Context())
		}}
		if _, err := c.hosts[1].Group(id).Export(t.Context(), w); err != nil {
			return
		}
		if _, err := snapshotstream.Verify(&w.got); err != nil {
			t.Errorf("the export has succeeded, but its output is damaged: %v", err)
		}
	})
}
