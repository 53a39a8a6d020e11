package bundle

import (
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"flotilla/internal/admin/ops"
)

const (
	// partBytes is as much of a compressed file as fits one reply.
	partBytes = ops.MaxReplyBytes - 4<<10
	// MaxHeld bounds the compressed files that wait at a node to be fetched in parts, and so each of them.
	MaxHeld = 32 << 20
	// heldFileTTL is how long such a file waits for the next request. It also outlasts its last part, whose reply may be lost.
	heldFileTTL = time.Minute
)

// largeFiles holds the files that need several replies, because a file that was made again would not match its earlier parts.
// The zero value is ready for concurrent use.
type largeFiles struct {
	mu       sync.Mutex
	byHandle map[uint32]heldFile
	bytes    int
}

type heldFile struct {
	packed []byte
	expiry *time.Timer
}

// first puts the first part of packed into f, and holds the file if there are more.
func (l *largeFiles) first(f *ops.BundleFile, packed []byte) {
	if len(packed) <= partBytes {
		f.Gzip = packed
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.bytes+len(packed) > MaxHeld {
		f.Problem = fmt.Sprintf("it has %d bytes when compressed, and %d of the node's %d bytes for large files are free", len(packed), MaxHeld-l.bytes, MaxHeld)
		return
	}
	if l.byHandle == nil {
		l.byHandle = map[uint32]heldFile{}
	}
	var handle uint32 // random, so that one from before a restart finds no other file
	for handle == 0 || l.byHandle[handle].packed != nil {
		handle = rand.Uint32()
	}
	l.byHandle[handle] = heldFile{packed, time.AfterFunc(heldFileTTL, func() { l.drop(handle) })}
	l.bytes += len(packed)
	f.Gzip, f.Handle = packed[:partBytes], handle
}

// next puts the part that q asks for into f.
func (l *largeFiles) next(f *ops.BundleFile, q ops.BundleRequest) {
	l.mu.Lock()
	defer l.mu.Unlock()
	held := l.byHandle[q.Handle]
	if q.Offset >= uint32(len(held.packed)) {
		f.Problem = "the node no longer has the rest of it"
		return
	}
	held.expiry.Reset(heldFileTTL)
	if f.Gzip = held.packed[q.Offset:]; len(f.Gzip) > partBytes {
		f.Gzip, f.Handle = f.Gzip[:partBytes], q.Handle
	}
}

func (l *largeFiles) drop(handle uint32) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.bytes -= len(l.byHandle[handle].packed)
	delete(l.byHandle, handle)
}
