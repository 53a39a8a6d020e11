package server

import (
	"bytes"
	"testing"

	"flotilla/client"
	"flotilla/kv"
)

// TestSessionsOfAnEarlierCluster: clients keep running while a cluster is restored from a backup,
// which reuses the ids of sessions that were opened after the backup. Two clients with the same id
// notice that, no acknowledged write of either is lost, and both continue.
func TestSessionsOfAnEarlierCluster(t *testing.T) {
	b := newBackend(1)
	c := newCluster(t, b, 1, defaultLimits())
	written := 0
	put := func(cl *client.Client) {
		t.Helper()
		written++
		value := key(written)
		r, err := cl.Put(t.Context(), value, value)
		if err != nil {
			t.Fatalf("write %d: %v", written, err)
		}
		it, err := cl.Get(t.Context(), value)
		if err != nil || !bytes.Equal(it.Value, value) || it.Revision != r.Revision {
			t.Fatalf("write %d was acknowledged at revision %d, and is not there: %q at %d, %v",
				written, r.Revision, it.Value, it.Revision, err)
		}
	}
	for range 8 { // which client is ahead is random
		before, after := c.dial(t), c.dial(t)
		put(before)
		b.mu.Lock()
		b.mu.machines[1] = kv.New() // the backup predates when the session was opened
		b.mu.Unlock()
		put(after)
		if n := b.stats(t, 1).LastSession; n != 1 {
			t.Fatalf("%d sessions: the two do not share one", n)
		}
		for range 4 {
			put(before)
			put(after)
		}
	}
}
