package repair

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/catalog"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

// slowDonor is node 2, which has the state of a group that node 1 has lost. It is silent for a
// minute after a request, as if it were reading that state.
type slowDonor struct {
	Catalog
	Peers
	SnapshotReader
	// firstAnswer replaces its first answer about its position.
	firstAnswer func(context.Context) (wire.Index, error)
	requested   chan struct{}
}

func (d *slowDonor) Entry(wire.GroupID) *catalog.Group {
	var g catalog.Group
	g.Members.Voters = []wire.NodeID{1, 2}
	return &g
}

func (d *slowDonor) Newest(wire.GroupID) (_ wire.Snapshot, size int64, found bool) { return }

func (d *slowDonor) AppliedAt(ctx context.Context, _ wire.NodeID, _ wire.GroupID) (wire.Index, error) {
	if answer := d.firstAnswer; answer != nil {
		d.firstAnswer = nil
		return answer(ctx)
	}
	return 100, nil
}

func (d *slowDonor) Call(context.Context, wire.NodeID, string, []byte) ([]byte, error) {
	close(d.requested)
	time.Sleep(time.Minute) // of fake time
	return nil, errors.New("the transfer has broken")
}

// What a peer says about its position can be outdated a moment later, when it gets the request. The
// node would then be ready for as long as its only donor reads.
func TestStateIsExpectedWhateverTheDonorHasAnsweredFirst(t *testing.T) {
	for name, answer := range map[string]func(context.Context) (wire.Index, error){
		"stale epoch": func(context.Context) (wire.Index, error) { return 0, errors.New("stale epoch") },
		"behind":      func(context.Context) (wire.Index, error) { return 99, nil },
		"late": func(ctx context.Context) (wire.Index, error) {
			time.Sleep(3 * time.Second) // of fake time
			return 100, ctx.Err()
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				d := &slowDonor{firstAnswer: answer, requested: make(chan struct{})}
				r := &Repairer{cfg: Config{
					Self: 1, ElectionTimeout: time.Second, Catalog: d, Peers: d, SnapshotReader: d,
					LogBounds: func(wire.GroupID) (first, last wire.Index) { return 101, 200 },
					Staged:    func(wire.GroupID) (_ snapshotstream.Header, bytes uint64, found bool) { return },
				}}
				go func() {
					var attempt failedFetch
					for attempt.took < time.Minute { // until the donor has got a request
						attempt, _ = r.fetchState(t.Context(), 3)
					}
				}()

				<-d.requested
				time.Sleep(longFetchElections * time.Second) // of fake time
				if len(r.stateTransfers.expectedGroups()) == 0 {
					t.Error("the donor reads its state, but the node does not expect it")
				}
				time.Sleep(time.Minute) // of fake time, until the attempt has ended
			})
		})
	}
}
