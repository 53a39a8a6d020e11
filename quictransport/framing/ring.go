package framing

// Ring keeps the elements of the latest frames of a forward lane, the stream that carries forwarded
// requests and their replies. The peer refuses a frame whose epoch is outdated, and names it by its
// number. The frame can then be taken from the ring and written again.
//
// The ring holds at most resendFrames frames and resendBytes bytes, and drops the oldest frames
// first. It is not safe for concurrent use; its lane's mutex guards it.
type Ring struct {
	slots [resendFrames]resendSlot
	// oldest and next are frame numbers; slots hold [oldest, next).
	oldest, next uint64
	bytes        int
}

type resendSlot struct {
	count    int
	elements []byte
}

// resendKeep is the size of the largest buffer that an emptied slot keeps for reuse.
const resendKeep = 4 << 10

// Keep remembers frame seq, which must be one more than the last.
func (r *Ring) Keep(seq uint64, count int, elements []byte) {
	// Frames are numbered from 1, so next is 0 only before the first frame.
	if r.next == 0 {
		r.oldest, r.next = seq, seq
	}
	// Drop the oldest frames until a slot is free and the new bytes fit.
	for r.oldest < r.next && (r.next-r.oldest == resendFrames || r.bytes+len(elements) > resendBytes) {
		r.drop(r.oldest)
		r.oldest++
	}
	slot := r.slot(seq)
	// A frame that alone exceeds resendBytes is not kept. Its slot stays empty, so Take reports
	// false for it.
	if len(elements) <= resendBytes {
		slot.count = count
		slot.elements = append(slot.elements[:0], elements...)
		r.bytes += len(elements)
	}
	r.next = seq + 1
}

// Take returns frame seq and forgets it. The elements are valid until the next call of Keep.
func (r *Ring) Take(seq uint64) (count int, elements []byte, ok bool) {
	if seq < r.oldest || seq >= r.next {
		return 0, nil, false
	}
	slot := r.slot(seq)
	count, elements = slot.count, slot.elements
	r.drop(seq)
	return count, elements, count > 0
}

func (r *Ring) slot(seq uint64) *resendSlot { return &r.slots[seq%resendFrames] }

func (r *Ring) drop(seq uint64) {
	slot := r.slot(seq)
	r.bytes -= len(slot.elements)
	slot.count = 0
	slot.elements = slot.elements[:0]
	if cap(slot.elements) > resendKeep {
		slot.elements = nil
	}
}
