package backup

import (
	"context"
	"time"

	"flotilla"
	"flotilla/quictransport/peerrpc"
)

// shipNowService asks a node to do a round of uploads immediately.
var shipNowService = peerrpc.NewService("backup.hurry", peerrpc.Empty, peerrpc.Empty)

// shipNowTimeout is how long a deletion, or the end of the backup, waits for a round.
const shipNowTimeout = time.Second

// shipNow asks for a round immediately, and waits for its end, but no longer than shipNowTimeout.
func (s *Shipper) shipNow(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, shipNowTimeout)
	defer cancel()
	select {
	case s.roundRequests <- cancel:
		// The round calls cancel when it ends.
		<-ctx.Done()
	case <-ctx.Done():
	}
}

// serveShipNow also ships the writes that so far only followers have committed, if they reach this
// node's keyspaces in time. A keyspace without a quorum is shipped as far as it has come.
func (s *Shipper) serveShipNow(ctx context.Context, _ flotilla.NodeID, none peerrpc.None) (peerrpc.None, error) {
	var groups []flotilla.GroupID
	for _, k := range s.host.View().Keyspaces() {
		groups = append(groups, k.Group)
	}
	_ = s.node.AwaitCommitBounds(ctx, shipNowTimeout/2, groups...)
	s.shipNow(ctx)
	return none, nil
}
