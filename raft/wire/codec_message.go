package wire

// messageOverhead is an upper bound on the encoded size of a message without its entries: 11
// numbers of up to 9 bytes, the type, the field Reject and two array headers, rounded up.
const messageOverhead = 112

// Size returns an upper bound on the encoded size of m, in bytes. Each entry counts with its
// Entry.Size.
func (m *Message) Size() int {
	n := messageOverhead
	for i := range m.Entries {
		n += m.Entries[i].Size()
	}
	return n
}

// AppendMessages appends the batch msgs to dst, as an array with one array for each message. The
// caller must keep the batch within MaxBatchMessages and MaxBatchEntries, because ReadMessages
// refuses a larger one.
func AppendMessages(dst []byte, msgs []Message) []byte {
	dst = AppendArray(dst, len(msgs))
	for i := range msgs {
		dst = AppendMessage(dst, &msgs[i])
	}
	return dst
}

// AppendMessage appends m as [type, reject, group, from, to, term, log term, index, commit, hint,
// hint term, context, [entries]].
func AppendMessage(dst []byte, m *Message) []byte {
	dst = AppendArray(dst, messageFields)
	dst = AppendUint(dst, uint64(m.Type))
	dst = AppendBool(dst, m.Reject)
	dst = AppendUint(dst, uint64(m.Group))
	dst = AppendUint(dst, uint64(m.From))
	dst = AppendUint(dst, uint64(m.To))
	dst = AppendUint(dst, uint64(m.Term))
	dst = AppendUint(dst, uint64(m.LogTerm))
	dst = AppendUint(dst, uint64(m.Index))
	dst = AppendUint(dst, uint64(m.Commit))
	dst = AppendUint(dst, uint64(m.Hint))
	dst = AppendUint(dst, uint64(m.HintTerm))
	dst = AppendUint(dst, m.Context)
	dst = AppendArray(dst, len(m.Entries))
	for i := range m.Entries {
		dst = AppendEntry(dst, &m.Entries[i])
	}
	return dst
}

// ReadMessages decodes a batch into dst[:0]. If it returns an error, the caller must ignore the
// messages. The data of the entries refers to r's input, and is not copied. The Entries slices of
// the old messages in dst are not reused, so callers may keep them.
//
// ReadMessages validates each message. It must have a known type, a sender, a receiver and numbers
// in range. Only a MsgAppend may have entries. Its fields Index and LogTerm describe the entry
// before them. The entries must follow that entry without a gap. Their terms must never fall, and
// must lie between LogTerm and the message's Term.
func ReadMessages(r *Reader, dst []Message) ([]Message, error) {
	dst = dst[:0]
	left := MaxBatchEntries
	for range r.ArrayLen(MaxBatchMessages) {
		m := readMessage(r, left)
		if r.err != nil {
			return dst, r.err
		}
		left -= len(m.Entries)
		dst = append(dst, m)
	}
	return dst, r.Err()
}

func readMessage(r *Reader, maxEntries int) Message {
	off := r.off
	r.Array(messageFields)
	m := Message{
		Type:     MessageType(r.UintMax(0xff)),
		Reject:   r.Bool(),
		Group:    GroupID(r.UintMax(MaxNumber)),
		From:     NodeID(r.UintMax(uint64(MaxNodeID))),
		To:       NodeID(r.UintMax(uint64(MaxNodeID))),
		Term:     Term(r.UintMax(MaxNumber)),
		LogTerm:  Term(r.UintMax(MaxNumber)),
		Index:    Index(r.UintMax(MaxNumber)),
		Commit:   Index(r.UintMax(MaxNumber)),
		Hint:     Index(r.UintMax(MaxNumber)),
		HintTerm: Term(r.UintMax(MaxNumber)),
		Context:  r.Uint(),
	}
	if r.err == nil && (!m.Type.Valid() || m.From == NoNode || m.To == NoNode) {
		r.failAt(off, "message", ErrInvalid)
	}

	m.Entries = readEntries(r, &m, maxEntries)
	if r.err != nil {
		return Message{}
	}
	return m
}

// readEntries reads the entries of m, whose other fields have been read.
func readEntries(r *Reader, m *Message, limit int) []Entry {
	off := r.off
	n := r.ArrayLen(limit)
	if n == 0 {
		return nil
	}
	// Refuse a count that the remaining bytes cannot hold, before allocating for it.
	if n > r.Len()/minEntryBytes {
		r.failAt(off, "entries", ErrShort)
		return nil
	}
	if m.Type != MsgAppend {
		r.failAt(off, "entries outside an append", ErrInvalid)
		return nil
	}

	entries := make([]Entry, 0, n)
	prev := Entry{Term: m.LogTerm, Index: m.Index}
	for range n {
		off = r.off
		e := ReadEntry(r)
		if r.err == nil && (e.Index != prev.Index+1 || e.Term < prev.Term || e.Term > m.Term) {
			r.failAt(off, "entry out of order", ErrInvalid)
		}
		if r.err != nil {
			return nil
		}
		entries = append(entries, e)
		prev = e
	}
	return entries
}
