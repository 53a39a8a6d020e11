package bundle

import (
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"flotilla/internal/admin/ops"
)

const (
	// partBytes is how much of a compressed file is sent in one reply. It leaves 4 KiB for the
	// other fields of the reply.
	partBytes = ops.MaxReplyBytes - 4<<10
	// MaxCachedBytes limits the total size of the compressed files that wait at a node to be
	// fetched in parts. No single file can be larger.
	MaxCachedBytes = 32 << 20
	// cachedFileTTL is how long such a file waits for the next request. The file stays even after
	// its last part was sent, because that reply may be lost.
	cachedFileTTL = time.Minute
)

// largeFiles caches the files that need several replies, because a file that was made again would
// not match its earlier parts. The zero value is ready for concurrent use.
type largeFiles struct {
	mu       sync.Mutex
	byHandle map[uint32]cachedFile
	bytes    int
}

type cachedFile struct {
	compressed []byte
	expiry     *time.Timer
}

// first puts the first part of compressed into f. If there are more parts, it caches the file and
// sets f.Handle, with which the client asks for them. A reply whose Handle is 0 has the last part.
func (l *largeFiles) first(f *ops.BundleFile, compressed []byte) {
	if len(compressed) <= partBytes {
		f.Gzip = compressed
		return
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	if l.bytes+len(compressed) > MaxCachedBytes {
		f.Problem = fmt.Sprintf("it has %d bytes when compressed, and %d of the node's %d bytes for large files are free",
			len(compressed), MaxCachedBytes-l.bytes, MaxCachedBytes)
		return
	}
	if l.byHandle == nil {
		l.byHandle = map[uint32]cachedFile{}
	}

	// The handle is random, so that one from before a restart matches no other file.
	var handle uint32
	for handle == 0 || l.byHandle[handle].compressed != nil {
		handle = rand.Uint32()
	}
	l.byHandle[handle] = cachedFile{compressed, time.AfterFunc(cachedFileTTL, func() { l.drop(handle) })}
	l.bytes += len(compressed)
	f.Gzip, f.Handle = compressed[:partBytes], handle
}

// next puts the part that q asks for into f.
func (l *largeFiles) next(f *ops.BundleFile, q ops.BundleRequest) {
	l.mu.Lock()
	defer l.mu.Unlock()
	cached := l.byHandle[q.Handle]
	if q.Offset >= uint32(len(cached.compressed)) {
		f.Problem = "the node no longer has the rest of it"
		return
	}
	cached.expiry.Reset(cachedFileTTL)
	f.Gzip = cached.compressed[q.Offset:]
	if len(f.Gzip) > partBytes {
		f.Gzip, f.Handle = f.Gzip[:partBytes], q.Handle
	}
}

func (l *largeFiles) drop(handle uint32) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.bytes -= len(l.byHandle[handle].compressed)
	delete(l.byHandle, handle)
}
