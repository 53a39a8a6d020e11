package closing

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/catalog"
	"flotilla/internal/testutil/peerrpctest"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/wire"
)

func TestGoldenService(t *testing.T) {
	peerrpctest.Golden(t, service, "flotilla.close", 300, "cd012c", peerrpc.None{}, "")
}

// member is how a node answers a request to close: with code, which is 0 for success.
type member struct{ code wire.Code }

// members are the nodes 1 to 3.
type members struct {
	Engine
	all [3]member
}

func (m members) Call(_ context.Context, to wire.NodeID, _ string, _ []byte) ([]byte, error) {
	time.Sleep(time.Duration(to) * time.Millisecond) // of fake time, so that they answer in order
	if code := m.all[to-1].code; code != 0 {
		return nil, &wire.Error{Code: code}
	}
	return nil, nil
}

func TestAnswersMakeARound(t *testing.T) {
	follower := member{code: wire.CodeNotLeader}
	outOfService := member{code: wire.CodeQuarantined}
	stateless := member{code: wire.CodeConflict}
	silent := member{code: wire.CodeUnreachable}
	view := &catalog.View{Groups: []catalog.Group{{}, catalog.Group{ID: 1, Voters: []wire.NodeID{1, 2, 3}}.Founded()}}
	for name, row := range map[string]struct {
		all  [3]member
		want closeRound
	}{
		"closed":        {[3]member{silent, follower, {}}, closeRound{closed: true}},
		"uncertain":     {[3]member{outOfService, {code: wire.CodeUnknownOutcome}, silent}, closeRound{uncertain: true}},
		"no quorum":     {[3]member{outOfService, outOfService, silent}, closeRound{neverWritable: true}},
		"one may serve": {[3]member{stateless, stateless, silent}, closeRound{stateless: true}},
		"none can serve": {
			[3]member{stateless, stateless, outOfService}, closeRound{stateless: true, neverWritable: true},
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			m, began := members{all: row.all}, time.Now()
			c := Closer{ElectionTimeout: time.Second, Engine: m, Peers: m, View: func() *catalog.View { return view }}
			got := c.askToClose(t.Context(), 1)
			if got != row.want || got.closed && time.Since(began) >= c.ElectionTimeout {
				t.Errorf("%s: %+v after %v, want %+v", name, got, time.Since(began), row.want)
			}
		})
	}
}

func TestCheckRefusesOnlyWhatMayServeOutOfReach(t *testing.T) {
	inService, silent := member{}, member{code: wire.CodeUnreachable}
	outOfService, stateless := member{code: wire.CodeQuarantined}, member{code: wire.CodeConflict}
	keyspace := catalog.Group{ID: 1, Name: "a", Voters: []wire.NodeID{1, 2, 3}}.Founded()
	view := &catalog.View{Groups: []catalog.Group{{}, keyspace}}
	for name, row := range map[string]struct {
		all       [3]member
		isRefused bool
	}{
		"a majority":     {[3]member{silent, inService, inService}, false},
		"a minority":     {[3]member{inService, silent, silent}, true},
		"no quorum":      {[3]member{outOfService, outOfService, silent}, false},
		"one may serve":  {[3]member{stateless, stateless, silent}, true},
		"none can serve": {[3]member{stateless, stateless, outOfService}, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			c := Closer{
				Heartbeat:       100 * time.Millisecond,
				ElectionTimeout: time.Second,
				Peers:           members{all: row.all},
				View:            func() *catalog.View { return view },
			}
			err := c.Check(t.Context(), 1)
			if (err != nil) != row.isRefused || (err != nil && wire.CodeOf(err) != wire.CodeUnsafe) {
				t.Errorf("%s: %v", name, err)
			}
		})
	}
}
