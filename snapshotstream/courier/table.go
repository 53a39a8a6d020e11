package courier

import (
	"cmp"
	"slices"
	"time"

	"flotilla/raft/wire"
)

// Direction says whether this node is the receiver or the sender of a snapshot.
type Direction string

// In means that this node receives the snapshot, and Out that it sends it.
const (
	In  Direction = "in"
	Out Direction = "out"
)

// Transfer describes the progress of a snapshot that is being sent to or received from a peer.
// Index is the snapshot's log index, and Since is when the transfer began.
//
// The body of a snapshot is its content, without the header. A transfer can resume an interrupted
// one, so the receiver may have a part of the body from the beginning.
type Transfer struct {
	Group     wire.GroupID
	Peer      wire.NodeID
	Direction Direction
	Index     wire.Index
	// Done is how many bytes of the body are durable at the receiver. Before is how many were
	// durable when the transfer began. Total is the body's length, or 0 while that is unknown.
	Done, Before, Total uint64
	Since               time.Time
}

// activeTransfer is a row in the Courier's table of running transfers. The transfer's goroutine
// calls track to add the row, setTotal and advance as it makes progress, and end to remove it. Each
// transfer emits exactly one TransferStarted and one TransferEnded.
//
// Only that goroutine changes the row, so it reads the row without a lock. It holds the Courier's
// mutex for a change, because Courier.Transfers reads the row too.
type activeTransfer struct {
	c     *Courier
	begun bool // whether TransferStarted has been emitted
	row   Transfer
}

// track adds a new transfer to the table.
func (c *Courier) track(row Transfer) *activeTransfer {
	row.Since = time.Now()
	t := &activeTransfer{c: c, row: row}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.transfers[t] = struct{}{}
	return t
}

func (t *activeTransfer) change(f func(row *Transfer)) {
	t.c.mu.Lock()
	defer t.c.mu.Unlock()
	f(&t.row)
}

// setTotal records the body's length.
func (t *activeTransfer) setTotal(total uint64) { t.change(func(row *Transfer) { row.Total = total }) }

// advance records how many bytes are durable at the receiver, and returns the increase since the
// last call. The first call gives the bytes that the receiver had already, and returns 0. If there
// are any, the transfer counts as resumed.
func (t *activeTransfer) advance(durable uint64) (more uint64) {
	if !t.begun {
		if durable > 0 {
			t.c.stats.resumed.Add(1)
		}
		t.begin(durable)
	}
	more = durable - t.row.Done
	t.change(func(row *Transfer) { row.Done = durable })
	return more
}

// begin records how many bytes the receiver had at the start, and emits TransferStarted.
func (t *activeTransfer) begin(before uint64) {
	t.begun = true
	t.change(func(row *Transfer) { row.Before, row.Done = before, before })
	row := &t.row
	t.c.cfg.Events(TransferStarted{
		Group:       row.Group,
		Peer:        row.Peer,
		Direction:   row.Direction,
		Index:       row.Index,
		BytesBefore: row.Before,
		BytesTotal:  row.Total,
	})
}

// end removes the transfer from the table and emits TransferEnded. If advance was never called, it
// emits TransferStarted first.
func (t *activeTransfer) end(err error) {
	row := &t.row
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

// Transfers returns the transfers that are in progress, sorted by group and then by peer.
func (c *Courier) Transfers() []Transfer {
	c.mu.Lock()
	defer c.mu.Unlock()
	all := make([]Transfer, 0, len(c.transfers))
	for t := range c.transfers {
		all = append(all, t.row)
	}
	slices.SortFunc(all, func(a, b Transfer) int {
		return cmp.Or(cmp.Compare(a.Group, b.Group), cmp.Compare(a.Peer, b.Peer))
	})
	return all
}
