package carrier

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/quic-go/quic-go"

	"flotilla/internal/util/syncutil"
)

const (
	// idleTime is how long a carrier stays open without a chunk.
	idleTime = 30 * time.Second
	// retryTime is how long no carrier is dialled after one has failed.
	retryTime = 10 * time.Second
	// lastReceiptTime is how long the receipts for the chunks of a failed carrier are awaited. If
	// the peer has died, the connection ends meanwhile, and with the true reason.
	lastReceiptTime = 3 * time.Second
)

// ErrChunksLost says that a lane has a gap, so that its connection must be replaced.
var ErrChunksLost = errors.New("a carrier connection closed before its data was read")

// Config is what a Sender needs of its transport.
type Config struct {
	// Main is the connection whose lanes are carried.
	Main *quic.Conn
	// Done is closed when Main has ended.
	Done <-chan struct{}
	// Dial connects to the peer with Protocol.
	Dial func(context.Context) (*quic.Conn, error)
	// Timeout bounds the time from a dial to the receiver's answer.
	Timeout time.Duration
	// Goroutines gets that of each carrier.
	Goroutines *sync.WaitGroup
}

// Sender opens and closes the carriers that this node dials. It is safe for concurrent use.
type Sender struct {
	cfg     Config
	writers [Lanes]Writer

	// mu guards the remaining fields, and the state of the carriers.
	mu       sync.Mutex
	carriers [Max]*outgoing // by their numbers
	// now is the time of the last tick, and retryAt the earliest one for a dial.
	now, retryAt time.Duration
	// past has the packets of the carriers that are gone.
	past Packets
	// The two meters find a path that is crowded, which then has limit carriers until limitUntil.
	loss       lossMeter
	queue      queueMeter
	limit      int
	limitUntil time.Duration
}

// NewSender returns a Sender without carriers.
func NewSender(cfg Config) *Sender {
	s := &Sender{cfg: cfg}
	for lane := range Lane(Lanes) {
		s.writers[lane] = Writer{
			sender:  s,
			lane:    lane,
			window:  window{moved: make(chan struct{}, 1), done: cfg.Done},
			idle:    make(chan *stripe),
			retired: make(chan struct{}, 1),
		}
	}
	return s
}

// Writer returns the sending end of a lane.
func (s *Sender) Writer(lane Lane) *Writer { return &s.writers[lane] }

// Reading is what the transport knows at one tick.
type Reading struct {
	Now time.Duration
	// Groups is the number of groups that send bulk.
	Groups int
	// IsLossy says that the connection or a carrier has lately lost a packet.
	IsLossy bool
	// RoundTrip is the connection's latest one, and Shortest is that of the path without a queue.
	RoundTrip, Shortest time.Duration
	// IsWaiting says that a bulk lane has bytes that QUIC has not taken yet.
	IsWaiting bool
	// Confirmed has the bytes of each lane that the peer has read.
	Confirmed [Lanes]uint64
}

// Tick opens and closes carriers. It does not block. Its only error is ErrChunksLost.
func (s *Sender) Tick(r Reading) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.now = r.Now
	allowed := r.Groups
	if allowed < 2 {
		allowed = 0 // The connection's own window is that of a lone group.
	}
	allowed = min(allowed, s.room(r))

	kept := 0
	for number, o := range s.carriers {
		switch {
		case o == nil:
		case o.state < retired && kept < allowed && s.now-o.usedAt < idleTime:
			kept++
		case o.isCoveredBy(r.Confirmed):
			s.retire(o, closed)
			o.cancel()
			s.past.add(o)
			s.carriers[number] = nil
		case o.state == closed && s.now-o.closedAt > lastReceiptTime:
			return ErrChunksLost
		default:
			s.retire(o, retired)
		}
	}

	if r.IsWaiting && r.IsLossy && s.now >= s.retryAt {
		s.dial(allowed - kept)
	}
	return nil
}

// dial starts up to n carriers. The caller holds mu.
func (s *Sender) dial(n int) {
	for number := 0; number < Max && n > 0; number++ {
		if s.carriers[number] != nil {
			continue
		}
		ctx, cancel := context.WithCancel(s.cfg.Main.Context())
		o := &outgoing{sender: s, number: number, cancel: cancel, usedAt: s.now}
		s.carriers[number] = o
		s.cfg.Goroutines.Go(func() { o.run(ctx) })
		n--
	}
}

// retire advances o to a state in which it gets no more chunks. The caller holds mu.
func (s *Sender) retire(o *outgoing, to state) {
	o.state = max(o.state, to)
	for lane := range s.writers {
		syncutil.Notify(s.writers[lane].retired)
	}
}

// noteOpen records that the receiver has accepted o, whose connection is qc.
func (s *Sender) noteOpen(o *outgoing, qc *quic.Conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if o.state == dialing {
		o.state, o.qc = open, qc
	}
}

// noteEnd records that o has ended. Unless Tick has closed it, that is a failure.
func (s *Sender) noteEnd(o *outgoing) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if o.state != closed {
		o.closedAt, s.retryAt = s.now, max(s.retryAt, s.now+retryTime)
		s.retire(o, closed)
	}
}

// claim reports whether o may get a chunk, and records that it does. end is the lane's count of
// bytes at the end of the chunk.
func (s *Sender) claim(o *outgoing, lane Lane, end uint64) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if o.state != open {
		return false
	}
	o.ends[lane], o.usedAt = end, s.now
	return true
}

// Count returns the number of carriers that take chunks, and that of all.
func (s *Sender) Count() (usable, all int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.countLocked()
}

func (s *Sender) countLocked() (usable, all int) {
	for _, o := range s.carriers {
		if o == nil {
			continue
		}
		all++
		if o.state == open {
			usable++
		}
	}
	return usable, all
}
