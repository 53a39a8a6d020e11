package ship

import (
	"context"

	"flotilla"
	"flotilla/quictransport/peerrpc"
	"flotilla/server/backup/internal/local"
)

// shipNowService asks a node to do a round of uploads immediately.
var shipNowService = peerrpc.NewService("backup.hurry", peerrpc.Empty, peerrpc.Empty)

// roundTrigger passes requests for an early round to the loop of the rounds.
type roundTrigger struct {
	requests chan func()
}

// shipNow asks for an immediate round, and waits for its end, but no longer than
// local.ShipNowTimeout.
func (t *roundTrigger) shipNow(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, local.ShipNowTimeout)
	defer cancel()
	select {
	case t.requests <- cancel:
		// The round calls cancel when it ends.
		<-ctx.Done()
	case <-ctx.Done():
	}
}

func (t *roundTrigger) serveShipNow(ctx context.Context, _ flotilla.NodeID, none peerrpc.None) (peerrpc.None, error) {
	t.shipNow(ctx)
	return none, nil
}

// requestRound makes the next round come early.
func (t *roundTrigger) requestRound() {
	select {
	case t.requests <- func() {}:
	default: // A round is already requested.
	}
}

// requested returns the channel of the requests. The receiver calls each function after its round.
func (t *roundTrigger) requested() <-chan func() { return t.requests }
