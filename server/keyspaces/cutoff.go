package keyspaces

import (
	"context"
	"sync"
	"time"

	"flotilla/raft/wire"
)

// cutOffAfter is how long other nodes may refuse this one for its old epoch before its watches give up. On a healthy node that
// passes within a round trip.
const cutOffAfter = 2 * time.Second

// cutOff notices that the cluster goes on without this node. One whose disk hangs or is full cannot store a new epoch, and then no
// other node answers it. Its watches would stay open and silent, although their clients would be served anywhere else.
type cutOff struct {
	mu          sync.Mutex
	first, last time.Time // of the refusals in a row
	noticed     context.Context
	notice      context.CancelFunc
}

// note takes the outcome of a call to another node.
func (c *cutOff) note(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if err == nil {
		c.last = time.Time{}
	}
	if wire.CodeOf(err) != wire.CodeStaleEpoch {
		return
	}
	now := time.Now()
	if now.Sub(c.last) > historyWait+answerWait+2*lastRetry { // more than a pause, and a call to a member that is down
		c.first = now
	}
	if c.last = now; now.Sub(c.first) >= cutOffAfter && c.noticed != nil {
		c.notice()
		c.noticed = nil
	}
}

// AfterCutOff calls leave in a goroutine of its own when this node turns out to be cut off from the keyspace's history while other
// nodes go on. Clients should then be sent elsewhere. stop undoes it.
func (f *Feed) AfterCutOff(leave func()) (stop func() bool) {
	c := &f.cutOff
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.noticed == nil {
		c.noticed, c.notice = context.WithCancel(context.Background())
	}
	return context.AfterFunc(c.noticed, leave)
}
