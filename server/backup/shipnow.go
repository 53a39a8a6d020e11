package backup

import (
	"context"
	"time"

	"flotilla"
	"flotilla/quictransport/peerrpc"
)

// shipNowService asks a node to do a round of uploads immediately.
var shipNowService = peerrpc.NewService("backup.hurry", peerrpc.Empty, peerrpc.Empty)

// shipNowTimeout is how long a request for a round waits for it.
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

func (s *Shipper) serveShipNow(ctx context.Context, _ flotilla.NodeID, none peerrpc.None) (peerrpc.None, error) {
	s.shipNow(ctx)
	return none, nil
}
