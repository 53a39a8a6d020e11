package courier

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"flotilla/internal/sys/fileutil"
	"flotilla/internal/util/byteio"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

// Serve receives one snapshot from the node from, and closes the stream. ctx is the stream's
// context.
//
// Such a transfer has three steps:
//
//  1. The greeting. The sender names the snapshots that it can send (the offers), and includes the
//     Raft message that announces a snapshot. This node asks its Raft engine whether it wants a
//     snapshot, and picks one of the offers.
//  2. The session. The sender sends the snapshot's header, its body in chunks, and its trailer. A
//     window is the run of chunks that this node confirms with one response. After each window
//     this node syncs the chunks to disk (a checkpoint), so that a broken transfer can
//     resume there.
//  3. The install. This node hands the stored snapshot to the engine, in the background.
//
// Each frame carries a stamp with its sender's epochs. The epoch fence (cfg.Fence.AdmitAuthority)
// refuses a frame whose stamp is outdated.
func (c *Courier) Serve(ctx context.Context, from wire.NodeID, stream Stream) {
	defer c.closeStream(stream)
	if !c.addRunning() {
		return
	}
	defer c.running.Done()
	ctx, cancel := c.withCloseCancel(ctx)
	defer cancel(nil)
	request, want, err := c.respondToGreeting(ctx, from, stream)
	if err != nil {
		return
	}
	c.receive(ctx, from, stream, &request, want)
}

// respondToGreeting runs the receiver's side of the greeting. A refusal is both sent to the peer
// and returned as the error.
func (c *Courier) respondToGreeting(
	ctx context.Context,
	from wire.NodeID,
	stream Stream,
) (request greetingRequest, want offer, err error) {
	err = withGreetingTimeout(ctx, stream, func() error {
		var err error
		request, err = readGreeting(stream, from)
		if err == nil {
			want, err = c.acceptOffer(ctx, &request)
		}

		resp := greetingReply{index: want.index, refusal: refusal(request.announcement.Group, err)}
		if err != nil {
			c.stats.refused.Add(1)
			// An error without a refusal means that the connection has failed, so no reply can
			// be sent.
			if resp.refusal == nil {
				return err
			}
		}
		resp.stamp = c.cfg.Fence.Stamp()
		_, writeErr := stream.Write(byteio.AppendFrame(nil, appendReply(nil, &resp)))
		return errors.Join(err, writeErr)
	})
	return request, want, err
}

// readGreeting reads the request with which the node from begins a transfer.
func readGreeting(stream Stream, from wire.NodeID) (greetingRequest, error) {
	b, err := readFrame(stream)
	if err != nil {
		return greetingRequest{}, err
	}
	request, err := parseGreeting(b)
	if err == nil && request.announcement.From != from {
		err = fmt.Errorf("node %d announces a snapshot for node %d: %w", from, request.announcement.From, errFrame)
	}
	return request, err
}

// refusal converts err to the error that is sent to the peer. It returns nil if err is nil or is a
// failure of the connection.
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

// acceptOffer picks the snapshot to receive, or returns the refusal.
func (c *Courier) acceptOffer(ctx context.Context, request *greetingRequest) (offer, error) {
	g := request.announcement.Group
	if err := c.cfg.Fence.AdmitAuthority(request.stamp); err != nil {
		return offer{}, &wire.Error{Code: wire.CodeStaleEpoch, Group: g, Detail: err.Error()}
	}
	if c.isInstalling(g) {
		return offer{}, &wire.Error{
			Code:   wire.CodeOverloaded,
			Group:  g,
			Detail: "an earlier snapshot is being installed",
		}
	}
	if err := c.askEngine(ctx, request.announcement); err != nil {
		return offer{}, err
	}
	return c.choose(ctx, request), nil
}

// askEngine asks the engine whether it wants the snapshot that m announces, and returns nil if it
// does. The sender waits greetingTimeout for the reply, and the engine gets half of that time.
func (c *Courier) askEngine(ctx context.Context, m wire.Message) error {
	ctx, cancel := context.WithTimeout(ctx, greetingTimeout/2)
	defer cancel()
	err := c.cfg.Offer(ctx, m)
	if err == nil || wire.CodeOf(err) != 0 {
		return err
	}
	return &wire.Error{Code: wire.CodeInternal, Group: m.Group, Detail: err.Error(), Cause: err}
}

// choose picks the offered snapshot that this node has already received in part, if the engine
// still wants it. Otherwise it picks the newest.
func (c *Courier) choose(ctx context.Context, request *greetingRequest) offer {
	newest := slices.MaxFunc(request.offers, func(a, b offer) int {
		return cmp.Compare(a.index, b.index)
	})
	// The staged snapshot is the one of which an earlier, broken transfer has left a part in
	// the store.
	staged, _, ok := c.cfg.Store.Staged(request.announcement.Group)
	if !ok || staged.ID == newest.id {
		return newest
	}
	for _, o := range request.offers {
		if o.id == staged.ID && o.index == staged.Index &&
			c.askEngine(ctx, retarget(request.announcement, staged.State)) == nil {
			return o
		}
	}
	return newest
}

// retarget rewrites the announcement m to name snapshot s instead. The sender could have announced
// s just as well, because every snapshot ends at a committed entry.
func retarget(m wire.Message, s snapshotstream.State) wire.Message {
	m.Index, m.LogTerm = s.Index, s.Term
	return m
}

// receive receives the snapshot want, which was chosen in the greeting, and starts its install.
func (c *Courier) receive(ctx context.Context, from wire.NodeID, stream Stream, request *greetingRequest, want offer) {
	g := request.announcement.Group
	// transfer is the entry in the Courier's table of running transfers. It only reports progress.
	transfer := c.track(Transfer{Group: g, Peer: from, Direction: In, Index: want.index})
	// A Pacer limits the rate, and a Duty sleeps while the node has other work. One of the two is
	// nil, and its methods then do nothing.
	pacer, duty := c.pacing(c.in, g, want.index)
	h, err := receiveSnapshot(ctx, stream, c.cfg.Store, sessionConfig{
		Pacer:   pacer,
		Duty:    duty,
		Timeout: c.cfg.Patience,
		Stamp:   c.cfg.Fence.Stamp,
		Admit:   c.cfg.Fence.AdmitAuthority,
		Wants: func(h snapshotstream.Header) error {
			if err := request.checkAgreed(&h, want); err != nil {
				return err
			}
			transfer.setTotal(h.BodyLength)
			return nil
		},
		Progress: func(durable uint64) {
			c.stats.received.Add(transfer.advance(durable))
		},
	})
	switch {
	case err == nil || errors.Is(err, snapshotstream.ErrHeld):
		// ErrHeld says that the store has this snapshot already, which is as good as receiving it.
		transfer.end(nil)
	case errors.Is(err, snapshotstream.ErrOvertaken):
		// The store has a newer snapshot, which arrived earlier and was not installed. Install that
		// one instead.
		transfer.end(err)
		newest, ok := c.cfg.Store.Newest(g)
		// Announce the newer snapshot to the engine first. If this node has restarted since that
		// snapshot arrived, the engine has not seen its announcement.
		if !ok || c.askEngine(ctx, retarget(request.announcement, newest.State)) != nil {
			return
		}
		h = newest
	default:
		transfer.end(withCause(ctx, err))
		return
	}
	c.install(from, h)
}

// checkAgreed fails unless h is the header of want, the offer that was chosen from the request.
func (request *greetingRequest) checkAgreed(h *snapshotstream.Header, want offer) error {
	announced := &request.announcement
	agreed := h.Group == announced.Group && h.Index == want.index && h.ID == want.id
	// The announcement gives the Raft term of one snapshot only. So the header's term is checked
	// only if it is that snapshot.
	wrongTerm := h.Index == announced.Index && h.Term != announced.LogTerm
	if !agreed || wrongTerm {
		return fmt.Errorf("snapshot %d of group %d was agreed on, not %d of group %d",
			want.index, announced.Group, h.Index, h.Group)
	}
	return nil
}

// install hands a stored snapshot to the engine in the background, because that is slow and needs
// no stream. If the group is already installing one, this snapshot waits in the store until the
// leader offers it again.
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
		if err := c.cfg.Install(c.ctx, h.Group, h.Snapshot()); err != nil && c.ctx.Err() == nil {
			c.cfg.Events(NotInstalled{Group: h.Group, Peer: from, Index: h.Index, Err: err})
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

// ErrNotWanted says that the receiver refused a snapshot by its header, which is not the one
// agreed on.
var ErrNotWanted = errors.New("snapshot is not wanted")

// receiveSnapshot runs the receiver's side of a session. If it returns nil or an ErrHeld, store
// holds the complete snapshot durably. After other errors the next session resumes, unless the
// store has discarded the chunks received so far.
//
// It returns ErrNotWanted, a *VersionError, or an error of the store, of cfg.Admit or of the
// connection.
func receiveSnapshot(
	ctx context.Context,
	conn sessionConn,
	store *snapshotstream.Store,
	cfg sessionConfig,
) (snapshotstream.Header, error) {
	s := newSession(ctx, conn, cfg)
	defer s.release()
	h, err := s.receive(store)
	if err == nil || errors.Is(err, snapshotstream.ErrHeld) {
		if writeErr := s.sendResponse(response{outcome: outcomeStored}); writeErr != nil {
			// The sender was not told, but the snapshot is stored. Wrap ErrHeld, so that the caller
			// still installs it.
			err = fmt.Errorf("tell the sender of %s: %w: %w", h.ID, snapshotstream.ErrHeld, writeErr)
		}
		return h, err
	}
	if reason := reasonOf(err); reason != noReason {
		// Ignore a failed write, because err matters more.
		_ = s.sendResponse(response{outcome: outcomeRefused, reason: reason, detail: err.Error()})
	}
	return h, err
}

// receive reads the header, the chunks and the trailer, and stores the snapshot.
func (s *session) receive(store *snapshotstream.Store) (h snapshotstream.Header, err error) {
	// The arguments of read are the kind of the frame, its least and greatest size, and extra time
	// to wait for it.
	b, err := s.read(frameHeader, snapshotstream.HeaderLead, snapshotstream.MaxHeader, 0)
	if err != nil {
		return h, err
	}

	h, err = snapshotstream.ParseHeader(b)
	if err != nil {
		return h, err
	}
	if s.cfg.Wants != nil {
		if err := s.cfg.Wants(h); err != nil {
			return h, fmt.Errorf("%w: %w", ErrNotWanted, err)
		}
	}

	r, err := store.Accept(h)
	if err != nil {
		return h, err
	}

	// The receiver verifies the whole body before it answers the trailer. If the body is complete
	// already, the sender of an earlier session has timed out while it waited for that answer.
	// So drop the Duty, whose pauses would slow the verification down again.
	if r.Offset() == h.BodyLength {
		s.cfg.Duty = nil
	}
	if err := s.receiveBody(r); err != nil {
		return h, errors.Join(err, r.Close())
	}

	trailer, err := s.read(frameTrailer, snapshotstream.TrailerSize, snapshotstream.TrailerSize, 0)
	if err != nil {
		return h, errors.Join(err, r.Close())
	}
	s.cfg.Duty.Resume()
	// FinishPaced verifies and stores the snapshot, and reports each read to the Duty.
	h, err = r.FinishPaced(trailer, func(bytes int) { s.cfg.Duty.Record(s.ctx, bytes) })
	return h, errors.Join(err, r.Close())
}

// receiveBody receives all chunks. After each window of chunks, the Receiver makes them durable
// with a checkpoint. At the start and after each window, receiveBody tells the sender where to
// continue. r.Offset is the number of bytes of the body that have arrived, and r.Durable the number
// that are synced.
func (s *session) receiveBody(r *snapshotstream.Receiver) error {
	h := r.Header()
	windowBegan := time.Now()
	for {
		// All that has arrived is durable, so this is the boundary of a window. Ask for the
		// next one.
		if durable := r.Durable(); durable == r.Offset() {
			windowBegan = time.Now()
			s.cfg.Progress(durable)
			err := s.sendResponse(response{
				outcome: outcomeContinue,
				offset:  durable,
				window:  r.Window(),
			})
			if err != nil {
				return err
			}
		}
		if r.Offset() == h.BodyLength {
			return nil
		}

		if err := s.receiveChunk(r, &h, windowBegan); err != nil {
			return err
		}
	}
}

// receiveChunk reads the next chunk of the snapshot h, and gives it to r. windowBegan is when this
// node asked for the current window.
//
// Duty.Resume tells the Duty that a wait for the peer is over. Duty.Record tells it of the work
// done since then, and may sleep.
func (s *session) receiveChunk(r *snapshotstream.Receiver, h *snapshotstream.Header, windowBegan time.Time) error {
	// n is the size of the next chunk, including its prefix.
	n := snapshotstream.ChunkLead + h.ChunkAt(r.Offset())
	if err := s.cfg.Pacer.Wait(s.ctx, n); err != nil {
		return err
	}

	b, err := s.read(frameChunk, n, n, 0)
	if err != nil {
		return err
	}

	s.cfg.Duty.Resume()
	arrived := time.Now()
	if err := r.Chunk(b); err != nil {
		return err
	}

	// If this chunk ended a window, r.Chunk has made a checkpoint, which takes two syncs. On a
	// network disk, the syncs can take longer than receiving a small window. So double the
	// window if the checkpoint took longer than slowCheckpoint, and also longer than receiving
	// the window's chunks. This applies only to sessions with a Duty.
	if s.cfg.Duty != nil && r.Durable() == r.Offset() {
		chunksTook := arrived.Sub(windowBegan)
		if time.Since(arrived) > max(slowCheckpoint, chunksTook) {
			r.Widen()
		}
	}
	s.cfg.Duty.Record(s.ctx, n)
	return nil
}

func (s *session) sendResponse(a response) error {
	return s.write(frameResponse, func(dst []byte) ([]byte, error) {
		return appendResponse(dst, &a), nil
	})
}

// noReason stands for a failure that cannot be reported to the sender.
const noReason snapshotstream.Reason = 0

// reasonOf maps err to the reason for the sender. It returns noReason if the connection
// has failed.
func reasonOf(err error) snapshotstream.Reason {
	switch {
	case errors.As(err, new(*connError)):
		return noReason
	case errors.As(err, new(*staleError)):
		return snapshotstream.ReasonStale
	case errors.Is(err, ErrNotWanted):
		return snapshotstream.ReasonNotWanted
	case errors.Is(err, snapshotstream.ErrOvertaken):
		return snapshotstream.ReasonOvertaken
	case errors.As(err, new(*snapshotstream.QuarantinedError)):
		return snapshotstream.ReasonQuarantined
	case fileutil.IsDiskFull(err):
		return snapshotstream.ReasonNoSpace
	case errors.Is(err, snapshotstream.ErrCorrupt):
		return snapshotstream.ReasonCorrupt
	case errors.Is(err, snapshotstream.ErrTakenOver):
		return snapshotstream.ReasonTakenOver
	case errors.As(err, new(*snapshotstream.VersionError)):
		return snapshotstream.ReasonVersion
	}
	return snapshotstream.ReasonFailed
}
