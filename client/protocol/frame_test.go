package protocol

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"runtime"
	"sync"
	"testing"
	"testing/iotest"
	"time"

	"flotilla/internal/format/kvwire"
	"flotilla/internal/testutil/testenv"
)

func frame(body []byte) []byte {
	return AppendFrame(nil, func(dst []byte) []byte { return append(dst, body...) })
}

func TestFramesComeBackWhole(t *testing.T) {
	var stream []byte
	var bodies [][]byte
	for _, n := range []int{
		1, 2, 100, readBufferBytes - 5, readBufferBytes - 4, readBufferBytes, growBytes - 1, growBytes,
		growBytes + 1, 3*growBytes + 7, MaxFrameBytes,
	} {
		body := bytes.Repeat([]byte{byte(n)}, n)
		bodies = append(bodies, body)
		stream = append(stream, frame(body)...)
	}

	for name, r := range map[string]io.Reader{
		"whole":  bytes.NewReader(stream),
		"halves": iotest.HalfReader(bytes.NewReader(stream)),
	} {
		fr := NewFrameReader(r)
		for i, want := range bodies {
			if got, err := fr.Next(); err != nil || !bytes.Equal(got, want) {
				t.Fatalf("%s: frame %d: %d bytes, %v; want %d", name, i, len(got), err, len(want))
			}
		}
		if _, err := fr.Next(); err != io.EOF {
			t.Errorf("%s: end: %v", name, err)
		}
	}

	for cut := 1; cut < 9; cut++ {
		_, err := NewFrameReader(bytes.NewReader(frame([]byte("hello"))[:cut])).Next()
		if err != io.ErrUnexpectedEOF {
			t.Errorf("cut at %d: %v", cut, err)
		}
	}
}

// A length out of bounds is refused. For one within bounds, memory is allocated only as the
// bytes arrive.
func TestDeclaredLengthsAreNotTrusted(t *testing.T) {
	for _, n := range []uint32{0, MaxFrameBytes + 1, 1 << 31, 1<<32 - 1} {
		_, err := NewFrameReader(bytes.NewReader(binary.BigEndian.AppendUint32(nil, n))).Next()
		if !errors.Is(err, ErrFrame) {
			t.Errorf("length %d: %v", n, err)
		}
	}

	overstated := append(binary.BigEndian.AppendUint32(nil, MaxFrameBytes), make([]byte, 100)...)
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	for range 100 {
		if _, err := NewFrameReader(bytes.NewReader(overstated)).Next(); err != io.ErrUnexpectedEOF {
			t.Fatal(err)
		}
	}

	runtime.ReadMemStats(&after)
	if perFrame := (after.TotalAlloc - before.TotalAlloc) / 100; perFrame > 2*(growBytes+readBufferBytes) {
		t.Errorf("a frame that lies about its length cost %d bytes", perFrame)
	}
}

// gate is a Stream whose writes wait until they are let through.
type gate struct {
	started chan []byte
	release chan error
}

func (g *gate) SetWriteDeadline(time.Time) error { return nil }
func (g *gate) Write(p []byte) (int, error) {
	g.started <- bytes.Clone(p)
	return len(p), <-g.release
}

// Frames that are added during a Write go out together with the next one.
func TestWriterSendsEverythingPendingAtOnce(t *testing.T) {
	w := NewWriter(1<<20, time.Second)
	g := &gate{make(chan []byte), make(chan error)}
	ended := make(chan error, 1)
	go func() { ended <- w.Run(g) }()
	q := Request{Kind: KindGet, Key: []byte("k")}
	add := func() {
		testenv.NoError(t, w.Request(&q))
	}
	add()
	<-g.started
	var wg sync.WaitGroup
	for range 100 {
		wg.Go(add)
	}

	wg.Wait()
	g.release <- nil
	fr := NewFrameReader(bytes.NewReader(<-g.started))
	n := 0
	for ; ; n++ {
		if _, err := fr.Next(); err == io.EOF {
			break
		} else if err != nil {
			t.Fatal(err)
		}
	}
	if n != 100 {
		t.Errorf("second Write had %d frames, want 100", n)
	}

	w.Close()
	g.release <- nil
	testenv.NoError(t, <-ended)
	if err := w.Request(&q); err != ErrWriterClosed {
		t.Errorf("after Close: %v", err)
	}
}

func TestWriterIsBounded(t *testing.T) {
	w := NewWriter(1000, time.Second)
	p := Reply{Kind: ReplyValue, Outcome: kvwire.OK, Value: make([]byte, 300)}
	var err error
	added := 0
	for ; err == nil; added++ {
		err = w.Reply(&p)
	}
	if err != ErrBacklog || added != 5 {
		t.Errorf("after %d replies: %v", added, err)
	}

	g := &gate{make(chan []byte), make(chan error)}
	ended := make(chan error, 1)
	go func() { ended <- w.Run(g) }()
	<-g.started
	if err := w.Reply(&p); err != ErrBacklog {
		t.Errorf("while those bytes are being written: %v", err)
	}

	g.release <- io.ErrClosedPipe
	if err := <-ended; err != io.ErrClosedPipe {
		t.Error(err)
	}
	if err := w.Reply(&p); err != ErrWriterClosed {
		t.Errorf("after a failed Write: %v", err)
	}
}

// A caller that waits in Below continues after the first Write that shrinks the backlog enough. It
// also returns when the writer closes or its own context ends.
func TestWriterBelow(t *testing.T) {
	w := NewWriter(1<<20, time.Second)
	g := &gate{make(chan []byte), make(chan error)}
	ended := make(chan error, 1)
	go func() { ended <- w.Run(g) }()
	p := Reply{Kind: ReplyExport, More: true, Value: make([]byte, 300)}
	waits := make(chan error, 3)
	below := func(ctx context.Context) { waits <- w.Below(ctx, 200) }
	if err := errors.Join(w.Below(t.Context(), 200), w.Reply(&p)); err != nil {
		t.Fatal(err)
	}

	<-g.started
	ctx, cancel := context.WithCancelCause(t.Context())
	go below(ctx)
	left := errors.New("left")
	cancel(left)
	if err := <-waits; err != left {
		t.Errorf("who left: %v", err)
	}

	for range 3 {
		go below(t.Context())
	}
	select {
	case err := <-waits:
		t.Errorf("no wait while 300 bytes are being written: %v", err)
	case <-time.After(20 * time.Millisecond):
	}

	g.release <- nil
	for range 3 {
		testenv.NoError(t, <-waits)
	}
	if err := w.Reply(&p); err != nil {
		t.Fatal(err)
	}

	<-g.started
	go below(t.Context())
	g.release <- io.ErrClosedPipe
	if err := <-waits; err != nil && err != ErrWriterClosed {
		t.Error(err)
	}
	if err := w.Below(t.Context(), 1<<30); <-ended != io.ErrClosedPipe || err != ErrWriterClosed {
		t.Errorf("after the end: %v", err)
	}
}

// No stream makes the reader panic or return more than a frame.
func FuzzFrameReader(f *testing.F) {
	f.Add(append(frame([]byte("abc")), frame([]byte("d"))...))
	f.Add([]byte{0, 0x1f, 0xff, 0xff, 1, 2, 3})
	f.Fuzz(func(t *testing.T, b []byte) {
		fr := NewFrameReader(bytes.NewReader(b))
		for total := 0; ; {
			body, err := fr.Next()
			if err != nil {
				return
			}
			total += len(body) + headerBytes
			if len(body) == 0 || total > len(b) {
				t.Fatalf("%d bytes of frames out of %d", total, len(b))
			}
		}
	})
}

func BenchmarkWriteRequest(b *testing.B) {
	w := NewWriter(1<<30, time.Second)
	q := Request{
		Kind:     KindPut,
		ID:       1 << 20,
		Group:    3,
		Session:  9,
		Sequence: 1 << 20,
		Acked:    1 << 20,
		Key:      make([]byte, 16),
		Value:    make([]byte, 128),
	}
	b.ReportAllocs()
	for b.Loop() {
		if err := w.Request(&q); err != nil {
			b.Fatal(err)
		}
		w.mu.pending = w.mu.pending[:0]
	}
}

func TestReuseGivesALargeBodyToTheNextFrameOnly(t *testing.T) {
	const large = 2 * readBufferBytes
	steps := []struct {
		size          int
		shares, reuse bool // whether it lies where the previous body did, and whether Reuse follows
	}{
		{size: large, reuse: true},
		{size: large - 1, shares: true, reuse: true},
		{size: large, shares: true},
		{size: large, reuse: true},
		{size: 2 * large, reuse: true},
		{size: 10, reuse: true}, // lies in the read buffer, which must not be handed out for reuse
		{size: large},
	}
	content := func(i int) []byte { return bytes.Repeat([]byte{byte(i), 0xfe, 0xff}, large)[:steps[i].size] }
	var stream, previous []byte
	for i := range steps {
		stream = append(stream, frame(content(i))...)
	}

	frames := NewFrameReader(iotest.HalfReader(bytes.NewReader(stream)))
	for i, step := range steps {
		body, err := frames.Next()
		if err != nil || !bytes.Equal(body, content(i)) {
			t.Fatalf("frame %d differs: %d bytes, %v", i, len(body), err)
		}
		if shares := i > 0 && &body[0] == &previous[0]; shares != step.shares {
			t.Errorf("frame %d shares the memory of the previous one: %v, want %v", i, shares, step.shares)
		}
		previous = body
		if step.reuse {
			frames.Reuse(body)
		}
	}
}
