package contents

import (
	"fmt"
	"slices"

	"flotilla/raft/wire"
	"flotilla/server/backup/internal/records"
)

// Chain is a base together with the changes that follow it without a hole.
type Chain struct {
	Base    Piece
	Changes []Piece
	// End holds the index, the revision and the time that the chain reaches.
	End records.Extent
	// AfterGap is the first piece beyond the end of the chain, or nil if there is none. The
	// commands between the two are missing.
	AfterGap *Piece
}

// ChainFrom returns the longest chain that begins with base.
func (history *History) ChainFrom(base Piece) Chain {
	c := Chain{Base: base, End: base.Extent}
	c.followChanges(history.OfKind(records.KindChanges))
	c.accountForBases(history.OfKind(records.KindBase))
	return c
}

// followChanges extends c with the changes, which are in log order, up to the first hole.
func (c *Chain) followChanges(changes []Piece) {
	for _, p := range changes {
		if p.To <= c.End.To {
			continue
		}
		if p.From > c.End.To {
			c.AfterGap = &p
			break
		}
		p.after = c.End.To
		// If p is more than OrdinarySkew older than the piece before it, the leader's clock was set
		// back. The chain's end then takes p's lower time. Otherwise one wrong time in the future
		// would remain the chain's end, whatever follows.
		if n := len(c.Changes); n > 0 && p.Last < c.Changes[n-1].Last-OrdinarySkew {
			c.End.Last = p.Last
		}
		c.Changes = append(c.Changes, p)
		c.End.To = p.To
		c.End.Revision = max(c.End.Revision, p.Revision)
		c.End.Last = max(c.End.Last, p.Last)
	}
}

// accountForBases corrects c.AfterGap and the time of the chain's end with the history's bases.
func (c *Chain) accountForBases(bases []Piece) {
	lastBaseTime := c.End.Last
	for _, p := range bases {
		if p.To <= c.End.To {
			lastBaseTime = max(lastBaseTime, p.Last)
		} else if c.AfterGap == nil || p.First < c.AfterGap.First || p.To == c.AfterGap.From {
			// A base beyond the end of the chain also shows a gap. It becomes AfterGap in
			// three cases:
			//   - No piece after the gap is known yet.
			//   - It is older than the known piece.
			//   - The known piece continues right from this base. Its times may then be earlier
			//     than the base's.
			c.AfterGap = &p
		}
	}

	// A base within the chain may have been taken long after the last change. It shows that the
	// last state still held at that time, so the chain extends to it. Before a gap it proves
	// nothing: the base may come from a replica that was cut off, and had missed later commands.
	if c.AfterGap == nil {
		c.End.Last = lastBaseTime
	}
}

// Chains returns the longest chains of the history, oldest first. A gap separates each chain from
// the next.
func (history *History) Chains() (chains []Chain) {
	for _, base := range history.OfKind(records.KindBase) {
		if n := len(chains); n == 0 || base.To > chains[n-1].End.To {
			chains = append(chains, history.ChainFrom(base))
		}
	}
	return chains
}

// NewestChain returns the chain from the newest base, if there is one.
func (history *History) NewestChain() (Chain, bool) {
	bases := history.OfKind(records.KindBase)
	if len(bases) == 0 {
		return Chain{}, false
	}
	return history.ChainFrom(bases[len(bases)-1]), true
}

// Stages divides the history into chains that each lead from one base to the next. They serve to
// estimate the scratch space, since a verification holds only one stage there at a time.
func (history *History) Stages() (stages []Chain) {
	bases := history.OfKind(records.KindBase)
	changes := history.OfKind(records.KindChanges)
	for i, base := range bases {
		c, reached := Chain{Base: base}, base.To
		for _, p := range changes {
			// Stop at a gap, or once the next base is reached.
			if p.From > reached || (i+1 < len(bases) && reached >= bases[i+1].To) {
				break
			} else if p.To > reached {
				// Pieces may overlap, so p.after notes the index after which p is needed.
				p.after, reached = reached, p.To
				c.Changes = append(c.Changes, p)
			}
		}
		c.End.To = reached
		if i+1 < len(bases) {
			c.End.To = min(reached, bases[i+1].To)
		}
		stages = append(stages, c)
	}
	return stages
}

// GapError returns the error for a moment that lies in the gap after c.
func (c *Chain) GapError() error {
	return fmt.Errorf(
		"%w: nothing leads from revision %d at %s to the object %s of %s; "+
			"objects are missing, or the backup was restarted, "+
			"or the bucket was unreachable for too long",
		ErrNoMoment,
		c.End.Revision,
		FormatTime(c.End.Last),
		c.AfterGap.Object.Key,
		FormatTime(c.AfterGap.First),
	)
}

// PiecesUpTo returns the pieces of c that a replay up to m needs. Those are the base, and the
// pieces of changes up to and including the first one that lies after m.
func (c *Chain) PiecesUpTo(m Moment) []Piece {
	changes := c.Changes
	if i := slices.IndexFunc(changes, m.precedes); i >= 0 {
		changes = changes[:i+1]
	}
	return append([]Piece{c.Base}, changes...)
}

// PiecesAfter returns the changes that a replay of their chain still needs when it is at index.
func PiecesAfter(changes []Piece, index wire.Index) []Piece {
	rest := slices.DeleteFunc(slices.Clone(changes), func(p Piece) bool { return p.To <= index })
	if len(rest) > 0 {
		// The first piece may begin with commands that the replay already applied.
		rest[0].after = index
	}
	return rest
}

// StoredBytes returns the size of the pieces in the bucket.
func StoredBytes(pieces []Piece) (n int64) {
	for _, p := range pieces {
		n += p.Size()
	}
	return n
}
