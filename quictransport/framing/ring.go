package framing

// Ring keeps the latest frames that were sent on a forward lane, the stream that carries forwarded
// requests and their replies. Of each frame it keeps the elements, which are those requests and
// replies in encoded form. The peer refuses a frame whose epoch is outdated, and names it by its
// number. The elements can then be taken from the ring and written again.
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

// Keep stores a copy of the frame with the number seq, which must be one more than in the last
// call. count is how many elements the frame has, and elements is their encoding.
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

// Take returns the frame with the number seq, and forgets it. ok is false if the ring does not have
// that frame. The elements are valid until the next call of Keep.
func (r *Ring) Take(seq uint64) (count int, elements []byte, ok bool) {
	if seq < r.oldest || seq >= r.next {
		return 0, nil, false
	}
	slot := r.slot(seq)
	count, elements = slot.count, slot.elements
	r.drop(seq)
	return count, elements, count > 0
}

// DropThrough forgets the frames up to and including the number seq. If none is left, the ring also
// lets go of the buffers that it keeps for reuse.
func (r *Ring) DropThrough(seq uint64) {
	for ; r.oldest < r.next && r.oldest <= seq; r.oldest++ {
		r.drop(r.oldest)
	}
	if r.oldest == r.next {
		clear(r.slots[:])
	}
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
