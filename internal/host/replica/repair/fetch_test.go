package repair

import (
	"cmp"
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/catalog"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

// positionAnswer is the outcome of a call of AppliedAt, and how long the call takes.
type positionAnswer struct {
	applied wire.Index
	err     error
	delay   time.Duration
}

// slowDonor is node 2, which has the state of a group that node 1 has lost. It is silent for a
// minute after a request, as if it were reading that state.
type slowDonor struct {
	Catalog
	Peers
	SnapshotReader
	// answers are what it says about its position, in turn.
	answers   []positionAnswer
	requested chan struct{}
}

func (d *slowDonor) Entry(wire.GroupID) *catalog.Group {
	var g catalog.Group
	g.Members.Voters = []wire.NodeID{1, 2}
	return &g
}

func (d *slowDonor) Newest(wire.GroupID) (_ wire.Snapshot, size int64, found bool) { return }

func (d *slowDonor) AppliedAt(ctx context.Context, _ wire.NodeID, _ wire.GroupID) (wire.Index, error) {
	answer := d.answers[0]
	d.answers = d.answers[1:]
	time.Sleep(answer.delay) // of fake time
	return answer.applied, cmp.Or(ctx.Err(), answer.err)
}

func (d *slowDonor) Call(context.Context, wire.NodeID, string, []byte) ([]byte, error) {
	close(d.requested)
	time.Sleep(time.Minute) // of fake time
	return nil, errors.New("the transfer has broken")
}

// What a peer says about its position can be outdated a moment later, when it gets the request. The
// node would then be ready for as long as its only donor reads.
func TestStateIsExpectedWhateverTheDonorHasAnsweredFirst(t *testing.T) {
	for name, answers := range map[string][]positionAnswer{
		"stale epoch": {{err: errors.New("stale epoch")}, {applied: 100}},
		"behind":      {{applied: 99}, {applied: 100}},
		"late":        {{applied: 100, delay: 3 * time.Second}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				d := &slowDonor{answers: answers, requested: make(chan struct{})}
				r := &Repairer{cfg: Config{
					Self: 1, ElectionTimeout: time.Second, Catalog: d, Peers: d, SnapshotReader: d,
					LogBounds: func(wire.GroupID) (first, last wire.Index) { return 101, 200 },
					Staged:    func(wire.GroupID) (_ snapshotstream.Header, bytes uint64, found bool) { return },
				}}
				go func() {
					for range answers {
						_, _ = r.fetchState(t.Context(), 3)
					}
				}()

				select {
				case <-d.requested:
				case <-time.After(time.Minute):
					t.Fatal("the donor gets no request")
				}
				time.Sleep(longFetchElections * time.Second) // of fake time
				if len(r.stateTransfers.groupsWhere((*fetchStatus).isExpected)) == 0 {
					t.Error("the donor reads its state, but the node does not expect it")
				}
				time.Sleep(time.Minute) // of fake time, until the attempt has ended
			})
		})
	}
}
