package read

import (
	"context"
	"errors"
	"fmt"

	"flotilla/internal/admin/saved"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
)

// FurthestState returns the furthest state of a keyspace that can be recovered. fault is not empty
// if that state ends early because a piece is unusable, or if its point in time is uncertain
// because a clock was wrong or the time is too fine. If there is no state at all, the error wraps
// saved.ErrUnusable.
func (p *Plan) FurthestState(ctx context.Context, id wire.GroupID) (s *State, fault string, err error) {
	source := p.Keyspaces[id]
	err = contents.Reread(ctx, func() (err error) {
		s, err = p.replayer.replayWithFallback(ctx, source.History, source.chain, p.moment)
		// IsPieceError and IsUnsound both mean that data in the backup is damaged or missing.
		needsOlderPieces := contents.IsPieceError(err) || contents.IsUnsound(err) || (s != nil && s.timesFall)
		if source.fromInventory && needsOlderPieces {
			s, err = p.replayListed(ctx, source, s)
		}
		// A transient error may mean that an object moved since it was listed, and Reread will try
		// again. List the history anew for that try, and use its new chain if that reaches as far
		// as the old one.
		if !contents.IsTransient(err) {
			return err
		}
		if err := p.Account.Reader.Relist(ctx, source.History); err != nil {
			return err
		}
		if c, lost := p.chainOf([]*contents.History{source.History}); lost == nil && c.End.To >= source.chain.End.To {
			source.chain = c
		}
		return err
	})
	switch name := source.chain.Base.Name; {
	case err == nil && s.inexact != nil:
		return s, s.inexact.Error(), nil
	case errors.Is(err, ErrClock):
		return s, fmt.Sprintf("keyspace %s has revision %d, which may belong to another point in time: %v",
			name, s.Revision, err), nil
	case err != nil && s != nil:
		return s, fmt.Sprintf("keyspace %s ends early, with revision %d of %s: %v",
			name, s.Revision, contents.FormatTime(s.Time.UnixMilli()), err), nil
	case contents.IsPieceError(err) || contents.IsUnsound(err):
		return nil, "", fmt.Errorf("%w: %w", saved.ErrUnusable, err)
	}
	return s, "", err
}

// replayListed replays a keyspace a second time, from a listing of the bucket. The first replay
// relied on the inventory, and met an unusable object or a wrong clock. A listing may show a way
// around that object, and shows which times are in doubt. failed is the state that the first replay
// reached, or nil, and is closed. It returns the same results as replayWithFallback.
func (p *Plan) replayListed(ctx context.Context, source *keyspaceSource, failed *State) (*State, error) {
	if failed != nil {
		if err := failed.Close(); err != nil {
			return nil, err
		}
	}
	if err := p.Account.Reader.Relist(ctx, source.History); err != nil {
		return nil, err
	}

	source.fromInventory = false
	c, err := p.chainOf([]*contents.History{source.History})
	if err != nil {
		return nil, err
	}
	s, err := p.replayer.replayWithFallback(ctx, source.History, c, p.moment)
	if err == nil && (p.moment.Time.IsZero() || s.Latest) {
		_, err = p.Account.CompleteUntil(c)
	}
	return s, err
}
