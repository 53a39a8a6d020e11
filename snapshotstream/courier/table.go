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
	begun bool     // TransferStarted was emitted
	x     Transfer // the Courier's mutex guards changes
}

// track adds a new transfer to the table.
func (c *Courier) track(row Transfer) *activeTransfer {
	row.Since = time.Now()
	t := &activeTransfer{c: c, x: row}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.transfers[t] = struct{}{}
	return t
}

func (t *activeTransfer) change(f func(row *Transfer)) {
	t.c.mu.Lock()
	defer t.c.mu.Unlock()
	f(&t.x)
}

// size records the body's length.
func (t *activeTransfer) size(total uint64) { t.change(func(row *Transfer) { row.Total = total }) }

// advance records how much is durable at the receiver and returns the increase. The first call sets
// the baseline and returns 0.
func (t *activeTransfer) advance(durable uint64) (more uint64) {
	if !t.begun {
		if durable > 0 {
			t.c.stats.resumed.Add(1)
		}
		t.begin(durable)
	}
	more = durable - t.x.Done
	t.change(func(row *Transfer) { row.Done = durable })
	return more
}

// begin records how many bytes the receiver had at the start, and emits TransferStarted.
func (t *activeTransfer) begin(before uint64) {
	t.begun = true
	t.change(func(row *Transfer) { row.Before, row.Done = before, before })
	row := &t.x
	t.c.cfg.Events(TransferStarted{
		Group:       row.Group,
		Peer:        row.Peer,
		Direction:   row.Direction,
		Index:       row.Index,
		BytesBefore: row.Before,
		BytesTotal:  row.Total,
	})
}

// end removes the transfer from the table and emits TransferEnded.
func (t *activeTransfer) end(err error) {
	row := &t.x
	switch {
	case !t.begun && err == nil:
		t.begin(row.Total) // the receiver had the whole snapshot already
	case !t.begun:
		t.begin(0) // the receiver never reported an offset
	}

	t.c.mu.Lock()
	delete(t.c.transfers, t)
	t.c.mu.Unlock()
	t.c.cfg.Events(TransferEnded{
		Group:       row.Group,
		Peer:        row.Peer,
		Direction:   row.Direction,
		Index:       row.Index,
		BytesBefore: row.Before,
		BytesDone:   row.Done,
		BytesTotal:  row.Total,
		Took:        time.Since(row.Since).Round(time.Millisecond),
		Err:         err,
	})
}

// Transfers returns what is in progress, by group and peer.
func (c *Courier) Transfers() []Transfer {
	c.mu.Lock()
	defer c.mu.Unlock()
	all := make([]Transfer, 0, len(c.transfers))
	for t := range c.transfers {
		all = append(all, t.x)
	}
	slices.SortFunc(all, func(a, b Transfer) int {
		return cmp.Or(cmp.Compare(a.Group, b.Group), cmp.Compare(a.Peer, b.Peer))
	})
	return all
}
