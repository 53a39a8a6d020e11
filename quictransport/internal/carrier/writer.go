package carrier

import (
	"io"
	"slices"
)

// Writer is the sending end of a bulk lane. Only one goroutine may use it, except for Confirm.
type Writer struct {
	sender *Sender
	lane   Lane
	window window
	// idle yields the stripes that wait for a chunk. retired is signalled when a carrier takes no
	// more, since it may have been the last.
	idle    chan *stripe
	retired chan struct{}
	// hasMarkers is set once markersFollow has been written.
	hasMarkers bool
	buf        []byte
}

// IsInUse reports whether the lane's next frame must go through Write. Until a carrier is dialled,
// frames are written to the lane's own stream as they are.
func (w *Writer) IsInUse() bool {
	if w.hasMarkers {
		return true
	}
	_, all := w.sender.Count()
	return all > 0
}

// Confirm records a receipt: the peer has read that many bytes of the lane. It does not block.
func (w *Writer) Confirm(bytes uint64) { w.window.confirm(bytes) }

// Write sends a whole frame. own is the lane's own stream, and offset counts the bytes of the
// lane's earlier frames. It waits while the lane's window is full. An error means that the
// connection is ending.
func (w *Writer) Write(own io.Writer, frame []byte, offset uint64) error {
	if !w.hasMarkers {
		w.hasMarkers = true
		if _, err := own.Write(markersFollow[:]); err != nil {
			return err
		}
	}
	if w.lane == Forwards {
		if err := w.window.admitFrame(offset + uint64(len(frame))); err != nil {
			return err
		}
	}
	for chunk := range slices.Chunk(frame, chunkBytes) {
		offset += uint64(len(chunk))
		if err := w.writeChunk(own, chunk, offset); err != nil {
			return err
		}
	}
	return nil
}

func (w *Writer) writeChunk(own io.Writer, chunk []byte, end uint64) error {
	if err := w.window.admitChunk(end); err != nil {
		return err
	}
	if st := w.nextStripe(end); st != nil {
		st.chunk = append(st.chunk[:0], chunk...)
		st.filled <- struct{}{}
		m := newMarker(st.carrier.number, len(chunk))
		w.buf = append(w.buf[:0], m[:]...)
	} else {
		m := newMarker(inline, len(chunk))
		w.buf = append(append(w.buf[:0], m[:]...), chunk...)
	}
	_, err := own.Write(w.buf)
	return err
}

// nextStripe waits for a stripe that takes the chunk with that end. It returns nil if no carrier is
// open, as is also the case once the connection has ended.
func (w *Writer) nextStripe(end uint64) *stripe {
	for {
		if usable, _ := w.sender.Count(); usable == 0 {
			return nil
		}
		select {
		case st := <-w.idle:
			if w.sender.claim(st.carrier, w.lane, end) {
				return st
			}
		case <-w.retired:
		}
	}
}
