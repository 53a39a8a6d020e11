package courier

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"flotilla/internal/util/byteio"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

// greetingTimeout is the time allowed for opening a stream, and again for the greeting, which is
// the first phase of a transfer (see send). The greeting is quick: it takes one frame in each
// direction, and one turn of the receiver's Raft loop.
const greetingTimeout = 10 * time.Second

// Send implements multiraft.Courier. In the background, it sends the snapshot that the Raft message
// m announces to node m.To. The receiver may choose an older snapshot instead, whose index is at
// least minIndex. Send calls onProgress while the work advances, and done when it has ended. Close
// waits for these callbacks, so they must not wait for Close.
//
// done gets an ErrCorrupt if the local file is damaged, and a *snapshotstream.RefusedError or
// *wire.Error if the receiver refused.
func (c *Courier) Send(ctx context.Context, m wire.Message, minIndex wire.Index, onProgress func(), done func(error)) {
	if !c.addRunning() {
		done(errClosed)
		return
	}
	c.cfg.Go(func() {
		defer c.running.Done()
		ctx, cancel := c.withCloseCancel(ctx)
		// RunWithBackoff runs the function, and turns a panic into an error. After a panic, it
		// holds back further attempts for a while.
		err := c.cfg.Guard.RunWithBackoff(m.Group, "sending a snapshot", func() error {
			return c.send(ctx, m, minIndex, onProgress)
		})
		cancel(nil)
		done(err)
	})
}

// send runs one transfer, on a stream of its own. A transfer has two phases:
//
//   - In the greeting (negotiate), this node offers the snapshots that it has, and the receiver
//     picks one.
//   - In the session (sendSnapshot), this node sends the snapshot's header, and the receiver says
//     from which offset it lacks the body. The body then travels in chunks. The receiver confirms
//     each window, which is a run of chunks of a size that it chooses. A trailer ends the snapshot.
//
// Both sides put a stamp with their epochs on what they send (Fence.Stamp), and check the stamp on
// what they receive (Fence.Admit). So a node with an outdated epoch is refused.
func (c *Courier) send(ctx context.Context, m wire.Message, minIndex wire.Index, onProgress func()) error {
	// Slow down the local reading that precedes the greeting. pacing returns either a Pacer, which
	// limits the rate, or a Duty, which sleeps while the node has other work. The other result is
	// nil, and its methods do nothing. The Pacer here is c.urgent, the limit for urgent transfers.
	// The limit for ordinary sending, c.out, applies only to the session.
	pacer, duty := c.pacing(c.urgent, m.Group, m.Index)
	// A reference is a snapshot without a file, which is read from the machine's own state. The
	// greeting names each snapshot by its ID, and learning the ID of a reference may take a pass
	// through the whole state.
	references, err := c.cfg.Store.OpenReferences(m.Group, minIndex, m.Index, func(bytes int) error {
		onProgress()
		duty.Record(ctx, bytes)
		return cmp.Or(context.Cause(ctx), pacer.Wait(ctx, bytes))
	})
	if err != nil {
		return err
	}
	defer closeAllBut(references, nil)

	opening, cancel := context.WithTimeoutCause(ctx, greetingTimeout, errors.New("no stream in time"))
	stream, err := c.cfg.Open(opening, m.To)
	cancel()
	if err != nil {
		return fmt.Errorf("open a stream to node %d: %w", m.To, err)
	}
	defer c.closeStream(stream)

	began := timeAt(stream)
	snap, err := c.negotiate(ctx, stream, m, minIndex, references)
	if err != nil {
		return err
	}
	defer snap.Close()
	roundTrip := timeAt(stream).Sub(began)

	closeAllBut(references, snap)
	return c.runSendSession(ctx, stream, m, snap, roundTrip, onProgress)
}

// runSendSession sends snap, which the receiver has chosen in the greeting for the message m. It
// keeps the statistics and the list of transfers up to date meanwhile.
func (c *Courier) runSendSession(
	ctx context.Context,
	stream Stream,
	m wire.Message,
	snap *snapshotstream.Snapshot,
	roundTrip time.Duration,
	onProgress func(),
) error {
	h := snap.Header()
	// List the transfer among those in progress, so that it is visible to operators.
	transfer := c.track(Transfer{
		Group:     m.Group,
		Peer:      m.To,
		Direction: Out,
		Index:     h.Index,
		Total:     h.BodyLength,
	})
	// count is given the total that this transfer has sent so far, and adds the increase to the
	// statistics.
	counted := uint64(0)
	count := func(bytes uint64) {
		c.stats.sent.Add(bytes - counted)
		counted = bytes
	}
	pacer, duty := c.pacing(c.out, h.Group, h.Index)
	sent, err := sendSnapshot(ctx, stream, snap, sessionConfig{
		Pacer:     pacer,
		Duty:      duty,
		Timeout:   c.cfg.Patience,
		RoundTrip: roundTrip,
		Stamp:     c.cfg.Fence.Stamp,
		Admit:     c.cfg.Fence.Admit,
		Progress: func(durable uint64) {
			transfer.advance(durable)
			// durable is how many bytes of the body the receiver has on disk. transfer.row.Before
			// is how many it had when this transfer began.
			count(durable - transfer.row.Before)
			onProgress()
		},
	})
	count(sent.Bytes) // includes bytes that were never confirmed
	// An ErrCorrupt from sendSnapshot always means that the local file is damaged, so take that
	// file out of use.
	if errors.Is(err, snapshotstream.ErrCorrupt) {
		err = errors.Join(err, c.cfg.Store.SetAside(h))
	} else {
		err = withCause(ctx, err)
	}
	transfer.end(err)
	return err
}

// closeAllBut closes the snapshots other than keep. They were only read, so errors do not matter.
func closeAllBut(all []*snapshotstream.Snapshot, keep *snapshotstream.Snapshot) {
	for _, snap := range all {
		if snap != keep {
			_ = snap.Close()
		}
	}
}

// negotiate runs the sender's side of the greeting, and returns the snapshot that the receiver
// chose: one of references, or a file that it opens.
func (c *Courier) negotiate(
	ctx context.Context,
	stream Stream,
	m wire.Message,
	minIndex wire.Index,
	references []*snapshotstream.Snapshot,
) (*snapshotstream.Snapshot, error) {
	greeting := greetingRequest{announcement: m}
	for _, snap := range references {
		greeting.offers = append(greeting.offers, offer{index: snap.Header().Index, id: snap.Header().ID})
	}

	for _, h := range c.cfg.Store.List(m.Group) {
		if h.Index >= minIndex && h.Index <= m.Index && len(greeting.offers) < maxOffers {
			greeting.offers = append(greeting.offers, offer{index: h.Index, id: h.ID})
		}
	}
	if len(greeting.offers) == 0 {
		return nil, fmt.Errorf("send snapshot %d of group %d: %w", m.Index, m.Group, snapshotstream.ErrNotHeld)
	}

	resp, err := c.exchangeGreeting(ctx, stream, &greeting)
	if err != nil {
		return nil, fmt.Errorf("offer snapshots of group %d to node %d: %w", m.Group, m.To, err)
	}

	// Admit the stamp even of a refusal: it may carry an epoch that this node has missed.
	if err := c.cfg.Fence.Admit(resp.stamp); err != nil {
		return nil, fmt.Errorf("answer of node %d: %w", m.To, err)
	}
	if resp.refusal != nil {
		c.stats.refused.Add(1)
		return nil, resp.refusal
	}

	for i, o := range greeting.offers {
		if o.index != resp.index {
			continue
		}
		if i < len(references) { // the references are the first offers
			return references[i], nil
		}
		return c.cfg.Store.Open(m.Group, o.index)
	}
	return nil, fmt.Errorf("node %d wants snapshot %d of group %d, which was not offered: %w",
		m.To, resp.index, m.Group, ErrPeer)
}

// exchangeGreeting stamps and sends the request, and reads the receiver's reply.
func (c *Courier) exchangeGreeting(
	ctx context.Context,
	stream Stream,
	request *greetingRequest,
) (reply greetingReply, _ error) {
	err := withGreetingTimeout(ctx, stream, func() error {
		request.stamp = c.cfg.Fence.Stamp()
		if _, err := stream.Write(byteio.AppendFrame(nil, appendGreeting(nil, request))); err != nil {
			return err
		}
		b, err := readFrame(stream)
		if err != nil {
			return err
		}
		reply, err = parseReply(b)
		return err
	})
	return reply, err
}

// withGreetingTimeout runs f. Its reads and writes fail when the time for a greeting is over or
// ctx ends.
func withGreetingTimeout(ctx context.Context, stream Stream, f func() error) error {
	if err := stream.SetDeadline(time.Now().Add(greetingTimeout)); err != nil {
		return err
	}
	stop := interruptAfter(ctx, stream)
	defer stop()
	return withCause(ctx, f())
}

// withCause adds the cause of ctx to a non-nil err, if ctx has ended.
func withCause(ctx context.Context, err error) error {
	if cause := context.Cause(ctx); err != nil && cause != nil && !errors.Is(err, cause) {
		return fmt.Errorf("%w: %w", cause, err)
	}
	return err
}

// sentRange is the part of the body that a session sent.
type sentRange struct {
	// From is the offset at which it began, and Bytes is its length.
	From, Bytes uint64
}

// sendSnapshot runs the sender's side of a session: it sends the header of snap, and then the
// chunks that the receiver lacks. If it returns nil, the receiver holds the complete snapshot
// durably.
//
// It returns a *RefusedError if the receiver refuses, and ErrCorrupt only if the local file is
// damaged. After any other error, any node that holds the snapshot can resume the transfer on a new
// connection. Those other errors are ErrPeer, which means that the receiver broke the protocol, and
// the errors of Admit and of the connection.
func sendSnapshot(
	ctx context.Context,
	conn sessionConn,
	snap *snapshotstream.Snapshot,
	cfg sessionConfig,
) (sentRange, error) {
	s := &sending{session: newSession(ctx, conn, cfg), snapshot: snap, header: snap.Header()}
	defer s.release()
	err := s.run()
	if err != nil {
		err = fmt.Errorf("send snapshot %s of group %d at %d: %w", s.header.ID, s.header.Group, s.header.Index, err)
	}
	return s.sent, err
}

// sending is the sender's side of a session.
type sending struct {
	*session
	snapshot *snapshotstream.Snapshot
	header   snapshotstream.Header
	offset   uint64 // where in the body the next chunk begins
	sent     sentRange
	// The receiver has confirmed the body up to confirmed, and must confirm windowEnd next.
	confirmed, windowEnd uint64
	reportedAt           time.Time // when report was last called
}

// run sends the header, the chunks from the offset that the receiver names, and the trailer.
func (s *sending) run() error {
	err := s.write(frameHeader, func(dst []byte) ([]byte, error) {
		return snapshotstream.AppendHeader(dst, &s.header), nil
	})
	if err != nil {
		return s.preferRefusal(err)
	}

	resp, err := s.readResponse(0)
	// outcomeStored means that the receiver holds the whole snapshot already.
	if err != nil || resp.outcome == outcomeStored {
		return err
	}

	s.sent.From, s.offset = resp.offset, resp.offset
	s.beginWindow(resp)
	s.onSlowWrite = s.report
	if err := s.sendBody(); err != nil {
		return err
	}
	return s.finish()
}

// sendBody sends the remaining chunks, and returns when the receiver has confirmed them all.
func (s *sending) sendBody() error {
	ahead := lead{roundTrip: s.cfg.RoundTrip, since: timeAt(s.conn), offset: s.confirmed}
	for s.confirmed < s.header.BodyLength {
		end := min(s.windowEnd+ahead.bytes(), s.header.BodyLength)
		if err := s.sendUpTo(end); err != nil {
			return s.preferRefusal(err)
		}
		if err := s.readConfirmation(); err != nil {
			return err
		}
		ahead.confirm(s.confirmed, timeAt(s.conn))
	}
	return nil
}

// readConfirmation reads the response to the oldest window that is not confirmed yet.
func (s *sending) readConfirmation() error {
	resp, err := s.readResponse(0)
	if err != nil {
		return err
	}
	if resp.outcome != outcomeContinue || resp.offset != s.windowEnd || resp.offset > s.offset {
		return fmt.Errorf("%w: the receiver did not confirm offset %d", ErrPeer, s.windowEnd)
	}
	s.beginWindow(resp)
	return nil
}

// beginWindow records the progress that resp reports, and where the window that it asks for ends:
// after a whole number of chunks, or with the body.
func (s *sending) beginWindow(resp response) {
	chunkSize := uint64(s.header.ChunkSize)
	size := min(resp.window, s.header.BodyLength)
	chunks := (size + chunkSize - 1) / chunkSize
	s.confirmed = resp.offset
	s.windowEnd = min(resp.offset+chunks*chunkSize, s.header.BodyLength)
	s.report()
}

// report tells the engine that the transfer moves.
func (s *sending) report() {
	s.reportedAt = timeAt(s.conn)
	s.cfg.Progress(s.confirmed)
}

// sendUpTo sends the chunks that begin before the offset end.
func (s *sending) sendUpTo(end uint64) error {
	s.cfg.Duty.Resume()
	for s.offset < end {
		n := s.header.ChunkAt(s.offset)
		if err := s.cfg.Pacer.Wait(s.ctx, n); err != nil {
			return err
		}
		err := s.write(frameChunk, func(dst []byte) ([]byte, error) {
			return s.snapshot.Chunk(dst, s.offset)
		})
		if err != nil {
			return err
		}
		s.offset += uint64(n)
		s.sent.Bytes += uint64(n)
		s.cfg.Duty.Record(s.ctx, n)
		// While the sender runs ahead or writes a long window, it reads no confirmation, and must
		// not seem to have stalled.
		isDue := s.offset >= s.windowEnd || timeAt(s.conn).Sub(s.reportedAt) >= reportInterval
		if isDue && s.offset < end {
			s.report()
		}
	}
	return nil
}

// finish sends the trailer and waits until the receiver holds the snapshot.
func (s *sending) finish() error {
	trailer, err := s.snapshot.Trailer()
	if err != nil {
		return err
	}

	err = s.write(frameTrailer, func(dst []byte) ([]byte, error) {
		return append(dst, trailer...), nil
	})
	if err != nil {
		return s.preferRefusal(err)
	}

	// The receiver reads the whole file again to verify it before it answers. Allow it time
	// for that.
	verifying := time.Duration(s.header.BodyLength/verifyBytesPerSecond) * time.Second
	if verifying > 0 {
		stopReporting := s.keepReporting()
		defer stopReporting()
	}

	resp, err := s.readResponse(verifying)
	if err == nil && resp.outcome != outcomeStored {
		err = fmt.Errorf("%w: answer to the end", ErrPeer)
	}
	return err
}

// keepReporting reports progress periodically while the receiver verifies the snapshot, until stop
// is called. Without these reports, the Raft engine would replace the transfer after ten election
// timeouts, and the receiver would have to verify from the beginning again.
func (s *sending) keepReporting() (stop func()) {
	ctx, cancel := context.WithCancel(s.ctx)
	var running sync.WaitGroup
	running.Go(func() {
		for syncutil.Sleep(ctx, reportInterval) == nil {
			s.cfg.Progress(s.offset)
		}
	})
	return func() {
		cancel()
		running.Wait()
	}
}

// readResponse reads the receiver's next response, and allows it extraTime beyond the usual
// timeout. A refusal is an error.
func (s *sending) readResponse(extraTime time.Duration) (response, error) {
	var resp response
	b, err := s.read(frameResponse, responseFixed, responseFixed+maxDetail, extraTime)
	if err == nil {
		resp, err = parseResponse(b)
	}

	switch {
	case errors.Is(err, snapshotstream.ErrCorrupt):
		// The response arrived damaged. Do not wrap err, because the caller would take ErrCorrupt
		// for damage of the local file, and set that file aside.
		return response{}, fmt.Errorf("%w: %s", ErrPeer, err.Error())
	case err != nil:
		return response{}, err
	case resp.outcome == outcomeRefused:
		return resp, &snapshotstream.RefusedError{Reason: resp.reason, Detail: resp.detail}
	case resp.outcome == outcomeContinue && !s.header.Boundary(resp.offset):
		// A transfer can continue only at the boundary of a chunk.
		return response{}, fmt.Errorf("%w: it wants bytes from %d on", ErrPeer, resp.offset)
	}
	return resp, nil
}

// preferRefusal replaces a write error with the receiver's refusal, if the receiver sent one before
// it stopped reading.
func (s *sending) preferRefusal(err error) error {
	// If the local file is damaged or the transfer was cancelled, the receiver did not cause the
	// error, so there is no refusal to look for.
	if errors.Is(err, snapshotstream.ErrCorrupt) || s.ctx.Err() != nil {
		return err
	}
	responseErr := s.skipConfirmations()
	if errors.As(responseErr, new(*snapshotstream.RefusedError)) {
		return responseErr
	}
	return err
}

// skipConfirmations reads the confirmations that are outstanding, and one more response. It returns
// the first error, which may be a refusal.
func (s *sending) skipConfirmations() error {
	for s.confirmed < s.offset {
		if err := s.readConfirmation(); err != nil {
			return err
		}
	}
	_, err := s.readResponse(0)
	return err
}
