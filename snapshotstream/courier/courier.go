package courier

import (
	"cmp"
	"context"
	"errors"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"flotilla/epoch"
	"flotilla/internal/util/guard"
	"flotilla/internal/util/throttle"
	"flotilla/quictransport"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

// Stream is a dedicated stream to another node, such as a *quictransport.Stream.
type Stream interface {
	// Close ends both directions. Bytes already written still arrive.
	io.ReadWriteCloser
	// SetDeadline interrupts reads and writes, which then return how far they have come and
	// os.ErrDeadlineExceeded. They must be able to go on under a later deadline.
	SetDeadline(t time.Time) error
	// Reset aborts both directions and tells the peer why.
	Reset(why quictransport.Reason)
}

// Config configures a Courier.
type Config struct {
	// Guard is notified of panics. It may be nil.
	Guard *guard.Guard
	// Store holds the snapshots that are sent, and takes those that are received.
	Store *snapshotstream.Store
	// Open opens a stream to a node; ctx bounds the opening.
	Open func(ctx context.Context, to wire.NodeID) (Stream, error)
	// Fence holds the node's epochs. Both sides of a transfer send their epochs, and refuse a peer
	// whose epochs are out of date.
	Fence *epoch.Holder
	// Rate limits all outgoing transfers together, and separately all incoming ones, in bytes per
	// second. 0 means 32 MiB/s; a negative rate means no limit.
	Rate int64
	// Yield reports whether transfers should give way to other work. If it is not nil, Rate does
	// not apply to snapshots that are not urgent (see Hurry). Such a transfer runs at full speed
	// while Yield returns false, and sleeps for most of the time while it returns true. A node
	// passes multiraft.Engine.Yielding.
	Yield func() bool
	// Hurry reports whether a snapshot is urgent, because somebody waits for it. Urgent transfers
	// share a limit of their own. It is 16 times Rate, and falls to Rate while the node is busy.
	// Hurry may be nil.
	Hurry func(wire.GroupID, wire.Index) bool
	// Busy reports whether more urgent work is waiting. If it returns true, the rate is halved for
	// a while. It may be nil.
	Busy func() bool
	// Offer and Install are called at the receiver. Offer returns nil if the group wants the
	// snapshot that m announces. Install hands the group a snapshot that is complete and durable. A
	// node passes multiraft.Engine's OfferSnapshot and InstallSnapshot. Both must return soon after
	// ctx ends.
	Offer   func(ctx context.Context, m wire.Message) error
	Install func(ctx context.Context, g wire.GroupID, s wire.Snapshot) error
	// Events receives the events of transfers. It is called from many goroutines and must not
	// block. A failure before both sides have agreed on a snapshot is only counted, and causes no
	// event, because a peer could flood the log with such failures.
	Events func(Event)
	// Patience is how long a transfer may stand still; 0 means 30 s.
	Patience time.Duration
	// Go runs f, which sends or installs a snapshot, in the background. If Go is nil, f runs in a
	// new goroutine. A simulator sets Go to its scheduler.
	Go func(f func())
}

// defaultRate is low enough not to delay the transport's control lane, which carries heartbeats
// and votes.
const defaultRate = 32 << 20

// errClosed cancels all transfers when the Courier closes.
var errClosed = errors.New("courier closed")

// Courier sends and receives the snapshots of one node. It is safe for concurrent use.
//
// Each transfer has a Stream of its own. It begins with a greeting, in which the sender offers a
// snapshot and the receiver accepts or refuses it. The snapshot's body follows. An interrupted
// transfer can be resumed.
type Courier struct {
	cfg Config
	// out and in limit the rates of the two directions. Without in, the rates of several senders
	// would add up at this node's disk. urgent limits the transfers that Config.Hurry picks.
	out, in *throttle.Pacer
	urgent  *throttle.Pacer
	ctx     context.Context
	cancel  context.CancelCauseFunc
	running sync.WaitGroup

	mu        sync.Mutex // guards what follows
	closed    bool
	transfers map[*activeTransfer]struct{}
	// installing has the groups for which a received snapshot is being installed.
	installing map[wire.GroupID]bool

	stats struct{ sent, received, resumed, refused atomic.Uint64 }
}

// Stats has a Courier's totals since New.
type Stats struct {
	// SentBytes and ReceivedBytes count snapshot bodies, without framing.
	SentBytes, ReceivedBytes uint64
	// Resumed counts transfers that continued an earlier one. Refused counts those refused in the
	// greeting.
	Resumed, Refused uint64
}

// New returns a Courier. Nothing runs before the first transfer.
func New(cfg Config) *Courier {
	if cfg.Go == nil {
		cfg.Go = func(f func()) { go f() }
	}
	rate := cmp.Or(cfg.Rate, defaultRate)
	c := &Courier{
		cfg:        cfg,
		out:        throttle.New(rate, cfg.Busy),
		in:         throttle.New(rate, cfg.Busy),
		urgent:     throttle.NewAdaptive(rate, cfg.Busy),
		transfers:  map[*activeTransfer]struct{}{},
		installing: map[wire.GroupID]bool{},
	}
	c.ctx, c.cancel = context.WithCancelCause(context.Background())
	return c
}

// pacing returns how to slow down the reading or writing of group g's snapshot at index at. The
// result is either a Pacer, which limits the rate, or a Duty, which sleeps while the node has other
// work. The other result is nil. usual is the Pacer for the transfer's direction, c.out or c.in.
func (c *Courier) pacing(usual *throttle.Pacer, g wire.GroupID, at wire.Index) (*throttle.Pacer, *throttle.Duty) {
	if c.cfg.Hurry != nil && c.cfg.Hurry(g, at) {
		return c.urgent, nil
	}
	if c.cfg.Yield != nil {
		return nil, throttle.NewDuty(c.cfg.Yield)
	}
	return usual, nil
}

// Close cancels all transfers and waits for their goroutines. It tells peers that the node is
// stopping, but does not wait for them. Close is idempotent.
func (c *Courier) Close() {
	c.cancel(errClosed)
	c.mu.Lock()
	c.closed = true
	c.mu.Unlock()
	c.running.Wait()
}

// closeStream closes a stream, or resets it with ReasonShutdown if the Courier is closing.
func (c *Courier) closeStream(s Stream) {
	if c.ctx.Err() != nil {
		s.Reset(quictransport.ReasonShutdown)
		return
	}
	_ = s.Close() // the peer notices if bytes are missing
}

// addRunning adds to c.running a piece of work that Close must wait for. It returns false if the
// Courier is closed.
func (c *Courier) addRunning() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.closed {
		c.running.Add(1)
	}
	return !c.closed
}

// Stats returns the counters.
func (c *Courier) Stats() Stats {
	s := &c.stats
	return Stats{
		SentBytes:     s.sent.Load(),
		ReceivedBytes: s.received.Load(),
		Resumed:       s.resumed.Load(),
		Refused:       s.refused.Load(),
	}
}

// withCloseCancel derives a context that also ends when the Courier closes.
func (c *Courier) withCloseCancel(ctx context.Context) (context.Context, context.CancelCauseFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(c.ctx, func() { cancel(errClosed) })
	return ctx, func(cause error) {
		stop()
		cancel(cause)
	}
}
