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

// greetingTimeout bounds what comes before the session: opening a stream, two frames, and a turn of
// the receiver's loop.
const greetingTimeout = 10 * time.Second

// Send implements multiraft.Courier. Neither onProgress nor done may wait for Close. done gets an
// ErrCorrupt if the local file is damaged, and a *snapshotstream.RefusedError or *wire.Error if the
// receiver refused.
func (c *Courier) Send(ctx context.Context, m wire.Message, minIndex wire.Index, onProgress func(), done func(error)) {
	if !c.begin() {
		done(errClosed)
		return
	}
	c.cfg.Go(func() {
		defer c.running.Done()
		ctx, cancel := c.withCloseCancel(ctx)
		err := c.cfg.Guard.Persist(m.Group, "sending a snapshot", func() error {
			return c.send(ctx, m, minIndex, onProgress)
		})
		cancel(nil)
		done(err)
	})
}

func (c *Courier) send(ctx context.Context, m wire.Message, minIndex wire.Index, onProgress func()) error {
	pacer, duty := c.pacing(c.urgent, m.Group, m.Index)
	// The greeting names each snapshot by its ID, which for a reference may take a pass through the
	// whole state to learn.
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
	defer c.finish(stream)

	x, err := c.negotiate(ctx, stream, m, minIndex, references)
	if err != nil {
		return err
	}
	defer x.Close()

	closeAllBut(references, x)
	h := x.Header()
	u := c.track(Transfer{
		Group:     m.Group,
		Peer:      m.To,
		Direction: Out,
		Index:     h.Index,
		Total:     h.BodyLength,
	})
	counted := uint64(0)
	count := func(bytes uint64) {
		c.stats.sent.Add(bytes - counted)
		counted = bytes
	}
	pacer, duty = c.pacing(c.out, h.Group, h.Index)
	sent, err := sendSnapshot(ctx, stream, x, sessionConfig{
		Pacer:   pacer,
		Duty:    duty,
		Timeout: c.cfg.Patience,
		Stamp:   c.cfg.Fence.Stamp,
		Admit:   c.cfg.Fence.Admit,
		Progress: func(durable uint64) {
			u.advance(durable)
			count(durable - u.x.Before)
			onProgress()
		},
	})
	count(sent.Bytes)                              // includes bytes that were never confirmed
	if errors.Is(err, snapshotstream.ErrCorrupt) { // it always concerns the local file
		err = errors.Join(err, c.cfg.Store.SetAside(h))
	} else {
		err = withCause(ctx, err)
	}
	u.end(err)
	return err
}

// closeAllBut closes the snapshots other than keep. They were only read, so errors do not matter.
func closeAllBut(all []*snapshotstream.Snapshot, keep *snapshotstream.Snapshot) {
	for _, x := range all {
		if x != keep {
			_ = x.Close()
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
	greeting := greetingRequest{m: m}
	for _, x := range references {
		greeting.offers = append(greeting.offers, offer{index: x.Header().Index, id: x.Header().ID})
	}

	for _, h := range c.cfg.Store.List(m.Group) {
		if h.Index >= minIndex && h.Index <= m.Index && len(greeting.offers) < maxOffers {
			greeting.offers = append(greeting.offers, offer{index: h.Index, id: h.ID})
		}
	}
	if len(greeting.offers) == 0 {
		return nil, fmt.Errorf("send snapshot %d of group %d: %w", m.Index, m.Group, snapshotstream.ErrNotHeld)
	}

	var resp greetingReply
	err := withGreetingTimeout(ctx, stream, func() error {
		greeting.stamp = c.cfg.Fence.Stamp()
		if _, err := stream.Write(byteio.AppendFrame(nil, appendGreeting(nil, &greeting))); err != nil {
			return err
		}
		b, err := readFrame(stream)
		if err != nil {
			return err
		}
		resp, err = parseReply(b)
		return err
	})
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
		if o.index == resp.index && i < len(references) {
			return references[i], nil
		} else if o.index == resp.index {
			return c.cfg.Store.Open(m.Group, o.index)
		}
	}
	return nil, fmt.Errorf("node %d wants snapshot %d of group %d, which was not offered: %w",
		m.To, resp.index, m.Group, ErrPeer)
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

// sendSnapshot runs the sender's side of a session: it offers x and sends the chunks that the
// receiver lacks. If it returns nil, the receiver holds the complete snapshot durably.
//
// Errors: *RefusedError; ErrCorrupt, only if the local file is damaged; ErrPeer; errors of Admit
// and of the connection. Except after the first two, any node that holds the snapshot can resume on
// a new connection.
func sendSnapshot(ctx context.Context, conn link, x *snapshotstream.Snapshot, cfg sessionConfig) (sentRange, error) {
	s := &sending{session: newSession(ctx, conn, cfg), x: x, h: x.Header()}
	defer s.release()
	err := s.run()
	if err != nil {
		err = fmt.Errorf("send snapshot %s of group %d at %d: %w", s.h.ID, s.h.Group, s.h.Index, err)
	}
	return s.sent, err
}

type sending struct {
	*session
	x      *snapshotstream.Snapshot
	h      snapshotstream.Header
	offset uint64 // of the body: what is sent next
	sent   sentRange
}

func (s *sending) run() error {
	err := s.write(frameOffer, func(dst []byte) ([]byte, error) {
		return snapshotstream.AppendHeader(dst, &s.h), nil
	})
	if err != nil {
		return s.preferRefusal(err)
	}

	a, err := s.readResponse(0)
	if err != nil || a.outcome == outcomeStored {
		return err
	}

	s.sent.From, s.offset = a.offset, a.offset
	for {
		s.cfg.Progress(s.offset)
		if s.offset == s.h.BodyLength {
			return s.finish()
		}
		if err := s.window(a.window); err != nil {
			return s.preferRefusal(err)
		}
		a, err = s.readResponse(0)
		if err != nil {
			return err
		}
		if a.outcome != outcomeContinue || a.offset != s.offset {
			return fmt.Errorf("%w: the receiver did not confirm offset %d", ErrPeer, s.offset)
		}
	}
}

// window sends chunks until it has sent at least size bytes or the body ends.
func (s *sending) window(size uint64) error {
	s.cfg.Duty.Resume()
	for end := s.offset + min(size, s.h.BodyLength-s.offset); s.offset < end; {
		n := s.h.ChunkAt(s.offset)
		if err := s.cfg.Pacer.Wait(s.ctx, n); err != nil {
			return err
		}
		err := s.write(frameChunk, func(dst []byte) ([]byte, error) {
			return s.x.Chunk(dst, s.offset)
		})
		if err != nil {
			return err
		}
		s.offset += uint64(n)
		s.sent.Bytes += uint64(n)
		s.cfg.Duty.Record(s.ctx, n)
	}
	return nil
}

// finish sends the trailer and waits until the receiver holds the snapshot.
func (s *sending) finish() error {
	trailer, err := s.x.Trailer()
	if err != nil {
		return err
	}

	err = s.write(frameDone, func(dst []byte) ([]byte, error) {
		return append(dst, trailer...), nil
	})
	if err != nil {
		return s.preferRefusal(err)
	}

	verifying := time.Duration(s.h.BodyLength/verifyBytesPerSecond) * time.Second
	if verifying > 0 {
		defer s.keepReporting()()
	}

	a, err := s.readResponse(verifying)
	if err == nil && a.outcome != outcomeStored {
		err = fmt.Errorf("%w: answer to the end", ErrPeer)
	}
	return err
}

// keepReporting reports progress until stop is called. The engine replaces a transfer that is
// silent for ten election timeouts, and the next one would have the receiver verify from the
// beginning again.
func (s *sending) keepReporting() (stop func()) {
	ctx, cancel := context.WithCancel(s.ctx)
	var running sync.WaitGroup
	running.Go(func() {
		for syncutil.Sleep(ctx, verifyReportInterval) == nil {
			s.cfg.Progress(s.offset)
		}
	})
	return func() {
		cancel()
		running.Wait()
	}
}

// readResponse reads the receiver's next response; a refusal is an error.
func (s *sending) readResponse(more time.Duration) (response, error) {
	var a response
	b, err := s.read(frameResponse, responseFixed, responseFixed+maxDetail, more)
	if err == nil {
		a, err = parseResponse(b)
	}

	switch {
	case errors.Is(err, snapshotstream.ErrCorrupt):
		// not wrapped, or the intact local file would be set aside
		return response{}, fmt.Errorf("%w: %s", ErrPeer, err.Error())
	case err != nil:
		return response{}, err
	case a.outcome == outcomeRefused:
		return a, &snapshotstream.RefusedError{Reason: a.reason, Detail: a.detail}
	case a.outcome == outcomeContinue && !s.h.Boundary(a.offset):
		return response{}, fmt.Errorf("%w: it wants bytes from %d on", ErrPeer, a.offset)
	}
	return a, nil
}

// preferRefusal replaces a write error with the receiver's refusal, if the receiver sent one before
// it stopped reading.
func (s *sending) preferRefusal(err error) error {
	if errors.Is(err, snapshotstream.ErrCorrupt) || s.ctx.Err() != nil {
		return err
	}
	if _, responseErr := s.readResponse(0); errors.As(responseErr, new(*snapshotstream.RefusedError)) {
		return responseErr
	}
	return err
}
