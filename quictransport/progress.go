package quictransport

import (
	"io"
	"iter"
	"sync/atomic"
	"time"

	"flotilla/internal/sys/quicsock"
	"flotilla/quictransport/framing"
	"flotilla/quictransport/internal/carrier"
)

// A connection is judged by what its peer has received (DESIGN.md#bad-paths). QUIC does not tell
// that, so each side sends a receipt for each of the other's append and forward lanes, once in
// receiptInterval. A connection lives while its lanes move, however slowly. It is replaced if one
// of them stands still, whatever else passes. A busy bulk lane also gets early receipts, because
// its writer waits for them if it uses carriers.
//
// Until the first receipt arrives, what QUIC has taken stands for it.

const (
	// stallReports is how many receipts in a row must show no progress. Time alone would not do,
	// because the receipts may wait behind the peer's own data.
	stallReports = 4
	// maxAckBytes is about the most that a packet has without data.
	maxAckBytes = 100
)

// progress is a connection's state for receipts.
type progress struct {
	// read counts the bytes that this node has read from each of the peer's lanes.
	read [framing.NumLanes][max(appendLanes, forwardLanes)]atomic.Uint64
	// hasReceipts is set by the peer's first receipt.
	hasReceipts atomic.Bool

	// The remaining fields belong to the transport's ticker. receiptsAt is when it last sent
	// receipts, and arrivals is the meter of the connection's own packets.
	receiptsAt clock
	arrivals   dataMeter
}

// laneProgress follows how much of one lane has reached the peer.
//
// Invariant: with an honest peer, confirmed <= taken <= written, except that taken rises only when
// a write has returned.
type laneProgress struct {
	// written counts the bytes of the writes that have begun, and taken those that QUIC has.
	written, taken atomic.Uint64
	// confirmed is the count of the latest receipt, and receipts is the number of those.
	confirmed, receipts atomic.Uint64

	// The remaining fields belong to the transport's ticker. The peer has received the first seen
	// bytes. movedAt is when that last rose or nothing was waiting, and receiptsAtMove was the
	// number of receipts then.
	seen, receiptsAtMove uint64
	movedAt              clock
	// The first mark bytes had been written at markedAt. The mark moves on when they are received.
	mark     uint64
	markedAt clock
}

// update takes the reading of one tick, at which the peer has received that many bytes.
func (p *laneProgress) update(now clock, received uint64) {
	written := p.written.Load()
	if received != p.seen || received >= written || p.movedAt == never {
		p.seen, p.movedAt, p.receiptsAtMove = received, now, p.receipts.Load()
	}
	if received >= p.mark {
		p.mark, p.markedAt = written, now
	}
}

// dataLanes yields the sending ends of the append and forward lanes.
func (c *conn) dataLanes() iter.Seq2[framing.Notice, *laneProgress] {
	return func(yield func(framing.Notice, *laneProgress) bool) {
		for i := range c.appends.lanes {
			if !yield(receiptFor(framing.LaneAppend, i), &c.appends.lanes[i].progress) {
				return
			}
		}
		for i := range c.forward.lanes {
			if !yield(receiptFor(framing.LaneForward, i), &c.forward.lanes[i].progress) {
				return
			}
		}
	}
}

func receiptFor(kind framing.Lane, index int) framing.Notice {
	return framing.Notice{Kind: framing.NoticeReceived, Lane: kind, Index: uint8(index)}
}

// isStalled reports whether the peer has received nothing for timeout of what waits in some lane.
// That lane may merely wait its turn if another moves and has long been behind, because the path is
// then the bottleneck. It is called at each tick.
func (c *conn) isStalled(now clock, timeout time.Duration) bool {
	hasReceipts := c.progress.hasReceipts.Load()
	stands, crawls := false, false
	for _, lane := range c.dataLanes() {
		received, isSure := lane.taken.Load(), true
		if hasReceipts {
			received = lane.confirmed.Load()
		}
		lane.update(now, received)
		if hasReceipts {
			isSure = lane.receipts.Load()-lane.receiptsAtMove >= stallReports
		}

		stillFor := now.since(lane.movedAt)
		stands = stands || (isSure && stillFor > timeout)
		crawls = crawls || (stillFor <= timeout && lane.movedAt.since(lane.markedAt) > timeout/2)
	}
	return stands && !crawls
}

// sendReceipts tells the peer what this node has read, if that is due. Each receipt has the whole
// count, so one that is dropped or refused does no harm.
func (c *conn) sendReceipts(now clock) {
	p := &c.progress
	if p.receiptsAt != never && now.since(p.receiptsAt) < receiptInterval {
		return
	}
	p.receiptsAt = now

	lane := &c.control
	lane.mu.Lock()
	defer lane.mu.Unlock()
	for receipt := range c.dataLanes() {
		receipt.Seq = p.read[receipt.Lane][receipt.Index].Load()
		lane.box.AddNotice(receipt)
	}
	lane.box.AddNotice(c.beaconNotice())
	if c.carriers.isPathLong.Load() {
		lane.box.AddNotice(framing.Notice{Kind: carrier.NoticeOffer})
	}
	// The receipts serve as this tick's beacon.
	c.queueCommitCount()
	lane.sentSinceBeacon = c.flushControl(0) == nil
}

// noteRead counts bytes that were read from a lane of the peer.
func (c *conn) noteRead(kind framing.Lane, index uint8, bytes int) {
	total := c.progress.read[kind][index].Add(uint64(bytes))
	before := total - uint64(bytes)
	if index == bulkLane && total/carrier.ReceiptBytes > before/carrier.ReceiptBytes {
		c.sendEarlyReceipt(kind)
	}
}

// sendEarlyReceipt sends a receipt for a bulk lane. Only that lane's reader may call it, so that no
// receipt with a higher count can overtake this one.
func (c *conn) sendEarlyReceipt(kind framing.Lane) {
	receipt := receiptFor(kind, bulkLane)
	receipt.Seq = c.progress.read[kind][bulkLane].Load()
	_ = c.sendNotice(receipt) // if the control lane is full, the next receipt makes up for it
}

// handleReceipt records a receipt of the peer. It ignores one for a lane that does not exist.
func (c *conn) handleReceipt(n framing.Notice) {
	for receipt, lane := range c.dataLanes() {
		if receipt.Lane == n.Lane && receipt.Index == n.Index {
			lane.confirmed.Store(n.Seq)
			lane.receipts.Add(1)
			c.progress.hasReceipts.Store(true)
		}
	}
}

// dataMeter has the bytes and packets that QUIC had received at the last tick.
type dataMeter struct{ bytes, packets uint64 }

// receivesData reports whether the peer's packets since the last tick have carried data. The peer
// is then alive, even if no frame is complete: a large one takes long on a thin path, and QUIC
// sends what it has lost of any lane before the next beacon.
func (m *dataMeter) receivesData(allBytes, allPackets uint64) bool {
	bytes, packets := allBytes-m.bytes, allPackets-m.packets
	m.bytes, m.packets = allBytes, allPackets
	// QUIC counts the bytes of a datagram that it cannot decrypt, but no packet.
	return packets > 0 && bytes >= packets*maxAckBytes+quicsock.PacketBytes/2
}

// observedReader tells of each read how many bytes it has brought.
type observedReader struct {
	from    io.Reader
	observe func(bytes int)
}

func (r observedReader) Read(b []byte) (int, error) {
	n, err := r.from.Read(b)
	r.observe(n)
	return n, err
}
