//go:build integration

package link_test

import (
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"flotilla/internal/format/mvccwire"
	"flotilla/server/etcd/etcdtest"
	"flotilla/server/link"
)

// largePuts returns the n revisions after last. Each takes two commands.
func largePuts(last, n int64) (events []*mvccpb.Event) {
	for revision := last + 1; revision <= last+n; revision++ {
		events = append(events, &mvccpb.Event{Kv: &mvccpb.KeyValue{
			Key:            fmt.Append(nil, revision),
			Value:          make([]byte, 520<<10),
			CreateRevision: revision,
			ModRevision:    revision,
			Version:        1,
		}})
	}
	return events
}

func TestReplayedCommandsShareRoundTripsAndLeaveNoGap(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const roundTrip = 200 * time.Millisecond
		w := newTestClusterOf(t, etcdtest.Simulate(t, etcdtest.Options{Nodes: 3, RoundTrip: roundTrip}), 3)
		last := w.put("k", "v")
		w.follow(link.Options{})
		w.awaitHealthy()
		w.setProxies(hang)
		leader := w.Node(w.Leader("copy"))

		// The first revisions open QUIC's congestion window.
		w.ok(nil, leader.Links.ReplayEvents(w.id(), largePuts(last, 8)))
		began := time.Now()
		w.ok(nil, leader.Links.ReplayEvents(w.id(), largePuts(last+8, 16)))
		trips := float64(time.Since(began)) / float64(roundTrip)
		t.Logf("32 commands took %.1f round trips", trips)
		if trips > 20 {
			t.Error("want at most 20")
		}

		last += 24
		events := largePuts(last, 4)
		events[2].Kv.Key = nil
		err := leader.Links.ReplayEvents(w.id(), events)
		_, revision := leader.Keyspaces.Store().Lookup(w.id()).Latest()
		if !errors.Is(err, mvccwire.ErrMalformed) || revision != last+2 {
			t.Errorf("revision %d is malformed, and the copy stops at %d with %v", last+3, revision, err)
		}
	})
}
