package courier

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"syscall"

	"flotilla/internal/diskspace"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

// Serve takes in what node from sends on stream, and returns when that has ended; ctx is the stream's. It ends the stream.
func (c *Courier) Serve(ctx context.Context, from wire.NodeID, stream Stream) {
	defer c.finish(stream)
	if !c.begin() {
		return
	}
	defer c.running.Done()
	ctx, cancel := c.bound(ctx)
	defer cancel(nil)
	asked, want, err := c.answer(ctx, from, stream)
	if err != nil {
		return
	}
	c.receive(ctx, from, stream, &asked, want)
}

// answer reads what a sender begins with, and says which snapshot it is to send, or why none: that is its error, too.
func (c *Courier) answer(ctx context.Context, from wire.NodeID, stream Stream) (asked call, want offer, err error) {
	err = talk(ctx, stream, func() error {
		b, err := readFrame(stream)
		if err == nil {
			asked, err = parseCall(b)
		}
		if err == nil && asked.m.From != from {
			err = fmt.Errorf("node %d announces a snapshot for node %d: %w", from, asked.m.From, errFrame) // D58
		}
		if err == nil {
			want, err = c.consider(ctx, &asked)
		}
		answer := reply{index: want.index, no: refusal(asked.m.Group, err)}
		if err != nil {
			c.stats.refused.Add(1)
			if answer.no == nil {
				return err
			}
		}
		answer.stamp = c.cfg.Fence.Stamp()
		return errors.Join(err, writeFrame(stream, func(dst []byte) []byte { return appendReply(dst, &answer) }))
	})
	return asked, want, err
}

// refusal is what a sender is told of err: nothing of a connection that is gone, which could not tell.
func refusal(g wire.GroupID, err error) *wire.Error {
	var typed *wire.Error
	switch {
	case errors.As(err, &typed):
		return typed
	case errors.Is(err, errFrame):
		return &wire.Error{Code: wire.CodeBadRequest, Group: g, Detail: err.Error()}
	}
	return nil
}

// consider picks the snapshot to be taken in, or says why none is.
func (c *Courier) consider(ctx context.Context, asked *call) (offer, error) {
	g := asked.m.Group
	if err := c.cfg.Fence.AdmitAuthority(asked.stamp); err != nil {
		return offer{}, &wire.Error{Code: wire.CodeStaleEpoch, Group: g, Detail: err.Error()}
	}
	if c.isInstalling(g) {
		return offer{}, &wire.Error{Code: wire.CodeOverloaded, Group: g, Detail: "an earlier snapshot is being installed"}
	}
	if err := c.ask(ctx, asked.m); err != nil {
		return offer{}, err
	}
	return c.choose(ctx, asked), nil
}

// ask asks the engine, which has half of the time that the sender waits.
func (c *Courier) ask(ctx context.Context, m wire.Message) error {
	ctx, cancel := context.WithTimeout(ctx, greeting/2)
	defer cancel()
	err := c.cfg.Offer(ctx, m)
	if err == nil || wire.CodeOf(err) != 0 {
		return err
	}
	return &wire.Error{Code: wire.CodeInternal, Group: m.Group, Detail: err.Error(), Cause: err}
}

// choose picks the snapshot of which there is a part here, if that still gets the replica on, else the newest (N5).
func (c *Courier) choose(ctx context.Context, asked *call) offer {
	newest := slices.MaxFunc(asked.offers, func(a, b offer) int { return cmp.Compare(a.index, b.index) })
	part, _, ok := c.cfg.Store.Staged(asked.m.Group)
	if !ok || part.ID == newest.id {
		return newest
	}
	for _, o := range asked.offers {
		if o.id == part.ID && o.index == part.Index && c.ask(ctx, atop(asked.m, part.State)) == nil {
			return o
		}
	}
	return newest
}

// atop returns the announcement m of another snapshot: what that one ends with is as committed.
func atop(m wire.Message, s snapshotstream.State) wire.Message {
	m.Index, m.LogTerm = s.Index, s.Term
	return m
}

// receive takes in what was agreed on and has it installed.
func (c *Courier) receive(ctx context.Context, from wire.NodeID, stream Stream, asked *call, want offer) {
	g := asked.m.Group
	u := c.track(Transfer{Group: g, Peer: from, Direction: In, Index: want.index})
	h, err := receiveSnapshot(ctx, stream, c.cfg.Store, sessionConfig{
		Pacer: c.in, Patience: c.cfg.Patience, Stamp: c.cfg.Fence.Stamp, Admit: c.cfg.Fence.AdmitAuthority,
		Wants: func(h snapshotstream.Header) error {
			if h.Group != g || h.Index != want.index || h.ID != want.id || h.Index == asked.m.Index && h.Term != asked.m.LogTerm {
				return fmt.Errorf("snapshot %d of group %d was agreed on, not %d of group %d", want.index, g, h.Index, h.Group)
			}
			u.size(h.BodyLength)
			return nil
		},
		Progress: func(durable uint64) {
			c.stats.received.Add(u.move(durable))
		},
	})
	switch {
	case err == nil || errors.Is(err, snapshotstream.ErrHeld):
		u.end(nil)
	case errors.Is(err, snapshotstream.ErrOvertaken): // a newer one came before, and was not installed
		u.end(err)
		newest, ok := c.cfg.Store.Newest(g)
		if !ok || c.ask(ctx, atop(asked.m, newest.State)) != nil { // it may have been announced before this node started only
			return
		}
		h = newest
	default:
		u.end(caused(ctx, err))
		return
	}
	c.install(from, h)
}

// install has the engine take over what the store holds. The machine takes its time, and neither the stream nor the sender is needed for
// that. What comes of a group meanwhile stays in the store; its leader offers it again.
func (c *Courier) install(from wire.NodeID, h snapshotstream.Header) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed || c.installing[h.Group] {
		return
	}
	c.installing[h.Group] = true
	c.running.Add(1)
	c.cfg.Go(func() {
		defer c.running.Done()
		if err := c.cfg.Install(c.life, h.Group, h.Snapshot()); err != nil && c.life.Err() == nil {
			c.emit(NotInstalled{Group: h.Group, Peer: from, Index: h.Index, Err: err})
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		delete(c.installing, h.Group)
	})
}

func (c *Courier) isInstalling(g wire.GroupID) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.installing[g]
}

// ErrNotWanted says that Wants refused a snapshot.
var ErrNotWanted = errors.New("snapshot is not wanted")

// Receive takes what a sender offers over conn into store. When it returns nil, or an ErrHeld, the snapshot of the header
// is in the store, whole and durable. After any other error what came stays, and the next session goes on there, unless the
// error is an ErrCorrupt of the whole or a *QuarantinedError. It holds one chunk, and runs in the caller's goroutine.
//
// Errors: those of Store.Accept, Receiver.Chunk and Finish; ErrNotWanted; what Admit said; *VersionError; the connection's.
func receiveSnapshot(ctx context.Context, conn io.ReadWriter, store *snapshotstream.Store, cfg sessionConfig) (snapshotstream.Header, error) {
	r := &receiving{session: newSession(ctx, conn, cfg), store: store}
	defer r.release()
	h, err := r.run()
	if err == nil || errors.Is(err, snapshotstream.ErrHeld) {
		if told := r.say(answer{outcome: outcomeHeld}); told != nil {
			err = fmt.Errorf("tell the sender of %s: %w: %w", h.ID, snapshotstream.ErrHeld, told)
		}
		return h, err
	}
	if reason := reasonOf(err); reason != 0 {
		_ = r.say(answer{outcome: outcomeRefused, reason: reason, detail: err.Error()}) // err says more than a connection that is gone, too
	}
	return h, err
}

type receiving struct {
	*session
	store *snapshotstream.Store
}

func (s *receiving) run() (h snapshotstream.Header, err error) {
	b, err := s.read(frameOffer, snapshotstream.HeaderLead, snapshotstream.MaxHeader, 0)
	if err != nil {
		return h, err
	}
	if h, err = snapshotstream.ParseHeader(b); err != nil {
		return h, err
	}
	if s.cfg.Wants != nil {
		if err := s.cfg.Wants(h); err != nil {
			return h, fmt.Errorf("%w: %w", ErrNotWanted, err)
		}
	}
	r, err := s.store.Accept(h)
	if err != nil {
		return h, err
	}
	if err := s.body(r); err != nil {
		return h, errors.Join(err, r.Close())
	}
	trailer, err := s.read(frameDone, snapshotstream.TrailerSize, snapshotstream.TrailerSize, 0)
	if err != nil {
		return h, errors.Join(err, r.Close())
	}
	h, err = r.Finish(trailer)
	return h, errors.Join(err, r.Close())
}

// body answers with where to go on, after each window, until all of it is here.
func (s *receiving) body(r *snapshotstream.Receiver) error {
	h := r.Header()
	for {
		if durable := r.Durable(); durable == r.Offset() {
			s.cfg.Progress(durable)
			if err := s.say(answer{outcome: outcomeContinue, offset: durable, window: r.Window()}); err != nil {
				return err
			}
		}
		if r.Offset() == h.BodyLength {
			return nil
		}
		n := snapshotstream.ChunkLead + h.ChunkAt(r.Offset())
		if err := s.cfg.Pacer.Wait(s.ctx, n); err != nil {
			return err
		}
		b, err := s.read(frameChunk, n, n, 0)
		if err != nil {
			return err
		}
		if err := r.Chunk(b); err != nil {
			return err
		}
	}
}

func (s *receiving) say(a answer) error {
	return s.write(frameAnswer, func(dst []byte) ([]byte, error) { return appendAnswer(dst, &a), nil })
}

// reasonOf is what the sender is told of err; 0 for a connection that is gone.
func reasonOf(err error) snapshotstream.Reason {
	var (
		version *snapshotstream.VersionError
		out     *snapshotstream.QuarantinedError
		low     *diskspace.LowError
		stale   *staleError
		link    *linkError
	)
	switch {
	case errors.As(err, &link):
		return 0
	case errors.As(err, &stale):
		return snapshotstream.ReasonStale
	case errors.Is(err, ErrNotWanted):
		return snapshotstream.ReasonNotWanted
	case errors.Is(err, snapshotstream.ErrOvertaken):
		return snapshotstream.ReasonOvertaken
	case errors.As(err, &out):
		return snapshotstream.ReasonQuarantined
	case errors.As(err, &low), errors.Is(err, syscall.ENOSPC):
		return snapshotstream.ReasonNoSpace
	case errors.Is(err, snapshotstream.ErrCorrupt):
		return snapshotstream.ReasonCorrupt
	case errors.Is(err, snapshotstream.ErrTakenOver):
		return snapshotstream.ReasonTakenOver
	case errors.As(err, &version):
		return snapshotstream.ReasonVersion
	}
	return snapshotstream.ReasonFailed
}
