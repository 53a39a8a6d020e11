package courier

import (
	"cmp"
	"slices"
	"time"

	"flotilla/raft/wire"
)

// Direction tells whether this node receives or sends.
type Direction string

// The directions.
const (
	In  Direction = "in"
	Out Direction = "out"
)

// Transfer is a snapshot on its way to or from a peer.
type Transfer struct {
	Group     wire.GroupID
	Peer      wire.NodeID
	Direction Direction
	Index     wire.Index
	// Done is how many bytes of the body are durable at the receiver, and Before how many were when
	// the transfer began. Total is the body's length, or 0 while unknown.
	Done, Before, Total uint64
	Since               time.Time
}

// activeTransfer is a row in the table of running transfers. Only the transfer's own goroutine
// changes it.
type activeTransfer struct {
	c     *Courier
	begun bool
	x     Transfer // the Courier's mutex guards changes
}

// track adds a new transfer to the table.
func (c *Courier) track(x Transfer) *activeTransfer {
	x.Since = time.Now()
	u := &activeTransfer{c: c, x: x}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.transfers[u] = struct{}{}
	return u
}

func (u *activeTransfer) change(f func(x *Transfer)) {
	u.c.mu.Lock()
	defer u.c.mu.Unlock()
	f(&u.x)
}

// size records the body's length.
func (u *activeTransfer) size(total uint64) { u.change(func(x *Transfer) { x.Total = total }) }

// advance records how much is durable at the receiver and returns the increase. The first call sets
// the baseline and returns 0.
func (u *activeTransfer) advance(durable uint64) (more uint64) {
	if !u.begun {
		if durable > 0 {
			u.c.stats.resumed.Add(1)
		}
		u.begin(durable)
	}
	more = durable - u.x.Done
	u.change(func(x *Transfer) { x.Done = durable })
	return more
}

func (u *activeTransfer) begin(before uint64) {
	u.begun = true
	u.change(func(x *Transfer) { x.Before, x.Done = before, before })
	x := &u.x
	u.c.cfg.Events(TransferStarted{
		Group:       x.Group,
		Peer:        x.Peer,
		Direction:   x.Direction,
		Index:       x.Index,
		BytesBefore: x.Before,
		BytesTotal:  x.Total,
	})
}

// end removes the transfer from the table and emits TransferEnded.
func (u *activeTransfer) end(err error) {
	x := &u.x
	switch {
	case !u.begun && err == nil:
		u.begin(x.Total) // all of it was there
	case !u.begun:
		u.begin(0) // the receiver never reported an offset
	}

	u.c.mu.Lock()
	delete(u.c.transfers, u)
	u.c.mu.Unlock()
	u.c.cfg.Events(TransferEnded{
		Group:       x.Group,
		Peer:        x.Peer,
		Direction:   x.Direction,
		Index:       x.Index,
		BytesBefore: x.Before,
		BytesDone:   x.Done,
		BytesTotal:  x.Total,
		Took:        time.Since(x.Since).Round(time.Millisecond),
		Err:         err,
	})
}

// Transfers returns what is in progress, by group and peer.
func (c *Courier) Transfers() []Transfer {
	c.mu.Lock()
	defer c.mu.Unlock()
	all := make([]Transfer, 0, len(c.transfers))
	for u := range c.transfers {
		all = append(all, u.x)
	}
	slices.SortFunc(all, func(a, b Transfer) int {
		return cmp.Or(cmp.Compare(a.Group, b.Group), cmp.Compare(a.Peer, b.Peer))
	})
	return all
}
