package mvcc

import (
	"flotilla/internal/format/linkwire"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/format/state"
)

// A keyspace that follows a source replays the source's revisions (replay.go). One revision can be
// far larger than a log entry, and readers must see all of it or none. So the message with that
// revision arrives in numbered parts, one in each command. addPart stages them: it stores them in a
// table that no query reads. Once the last part has come, stagedFields reads the whole message
// back, to apply it.
//
// The staged parts belong to the replicated state, because a replica may restore a snapshot between
// two of them. d is the working copy of that state, and d.link is its record of the source.
// d.link.Staged has the number, the total size and the checksum of the parts so far. One message is
// staged at a time, and the first part of another message replaces it.

// setStaged records in the link which parts have arrived.
func (d *draft) setStaged(staged linkwire.Staged) {
	l := *d.link
	l.Staged = staged
	d.setLink(l)
}

// addPart stages the next part of a message. It ignores a repetition of the last part, and refuses
// a part that does not continue the staged ones. A part's Sum is the checksum of the message up to
// and including that part.
func (d *draft) addPart(part linkwire.Chunk) error {
	if len(part.Body) == 0 {
		return mvccwire.ErrMalformed
	}
	repeatsLast := d.link.Staged.Parts == part.Index+1 && d.link.Staged.Sum == part.Sum
	if repeatsLast {
		return nil
	}
	if part.Index == 0 {
		d.dropParts()
	}

	staged := d.link.Staged
	if part.Index != staged.Parts || part.Sum != part.SumAfter(staged.Sum) {
		return mvccwire.ErrOutOfOrder
	}

	// Parts do not count towards the quota, or a full keyspace could not replay a large delete.
	// They still need a bound. No message that could be applied is larger than a full keyspace plus
	// state.MaxAuth, the most that users and roles can take.
	if staged.Bytes-state.MaxAuth > max(d.quota(), d.size()) {
		return mvccwire.ErrNoSpace
	}

	// Ask for memory for the part, and store it. d.key is only a buffer for building the key.
	d.reserveChange(len(part.Body))
	d.set(partKey(d.key[:0], part.Index), part.Body)
	d.setStaged(linkwire.Staged{
		Parts: staged.Parts + 1,
		Bytes: staged.Bytes + int64(len(part.Body)),
		Sum:   part.Sum,
	})
	return nil
}

// dropParts deletes all staged parts. Setting a key to nil deletes it.
func (d *draft) dropParts() {
	for i := int64(0); i < d.link.Staged.Parts; i++ {
		d.set(partKey(d.key[:0], i), nil)
	}
	d.setStaged(linkwire.Staged{})
}

// stagedFields calls use with each protobuf field of the staged message, and stops at the first
// error. A field may span parts, so the incomplete end of each part is carried over to the next.
// Only one part and one field are in memory at a time.
func (d *draft) stagedFields(use func(mvccwire.Fields) error) error {
	var buffer []byte
	for i := range d.link.Staged.Parts {
		part := d.peek(partKey(d.key[:0], i))
		if part == nil { // a rescue of damaged files has lost this part
			return mvccwire.ErrOutOfOrder
		} else if len(buffer) > state.MaxRecord {
			// buffer holds one incomplete field, and no valid field is this large.
			return mvccwire.ErrMalformed
		}
		// Use all complete fields. The loop ends at the first incomplete one, which stays in rest.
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
