package mvcc

import (
	"flotilla/internal/link/linkwire"
	"flotilla/mvcc/mvccwire"
	"flotilla/mvcc/state"
)

// One revision of the source can be far larger than a log entry, and readers must see all of it or
// none. So its message arrives in parts, which wait in a table that no query reads. They belong to
// the state, because a replica may restore a snapshot between two of them. The link counts them.
// One message is staged at a time, and the first part of another replaces it.

func (d *draft) setStaged(s linkwire.Staged) {
	l := *d.link
	l.Staged = s
	d.setLink(l)
}

func (d *draft) addPart(p linkwire.Chunk) error {
	if s := d.link.Staged; len(p.Body) == 0 {
		return mvccwire.ErrMalformed
	} else if s.Parts == p.Index+1 && s.Sum == p.Sum {
		return nil // a repetition
	} else if p.Index == 0 {
		d.dropParts()
	}

	s := d.link.Staged
	if p.Index != s.Parts || p.Sum != p.SumAfter(s.Sum) {
		return mvccwire.ErrOutOfOrder
	}

	// Parts do not count towards the quota, or a full keyspace could not delete. No message that
	// could be applied is this large.
	if s.Bytes-state.MaxAuth > max(d.quota(), d.size()) {
		return mvccwire.ErrNoSpace
	}

	d.stage(len(p.Body))
	d.set(partKey(d.key[:0], p.Index), p.Body)
	d.setStaged(linkwire.Staged{
		Parts: s.Parts + 1,
		Bytes: s.Bytes + int64(len(p.Body)),
		Sum:   p.Sum,
	})
	return nil
}

func (d *draft) dropParts() {
	for i := int64(0); i < d.link.Staged.Parts; i++ {
		d.set(partKey(d.key[:0], i), nil)
	}
	d.setStaged(linkwire.Staged{})
}

// stagedFields is the fieldSource of the staged message. It holds one part and one field in memory.
func (d *draft) stagedFields(use func(mvccwire.Fields) error) error {
	var buffer []byte
	for i := range d.link.Staged.Parts {
		part := d.peek(partKey(d.key[:0], i))
		if part == nil { // salvage has not found it
			return mvccwire.ErrOutOfOrder
		} else if len(buffer) > state.MaxRecord {
			return mvccwire.ErrMalformed
		}
		buffer = append(buffer, part...)
		rest := buffer
		for f := (mvccwire.Fields{Rest: rest}); f.Next(); rest = f.Rest {
			if err := use(f); err != nil {
				return err
			}
		}
		buffer = append(buffer[:0], rest...)
	}

	if len(buffer) > 0 {
		return mvccwire.ErrMalformed
	}
	return nil
}
