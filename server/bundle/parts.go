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

// largeFiles holds the files of a debug bundle that are too large for one reply.
//
// A client fetches each file of the bundle from a node. The node generates the file and compresses
// it. If the result exceeds partBytes, it is sent in parts. The node must keep the file meanwhile,
// because generating it again would give other bytes.
//
//  1. The first reply has the first part in f.Gzip, and a number in f.Handle that identifies
//     the file.
//  2. The client asks for each further part with that handle and an offset.
//  3. The reply with the last part has the Handle 0.
//
// If a part cannot be sent, f.Problem says why. The zero value is ready for concurrent use.
type largeFiles struct {
	mu       sync.Mutex
	byHandle map[uint32]cachedFile
	// bytes is the total size of the files in byHandle.
	bytes int
}

type cachedFile struct {
	compressed []byte
	expiry     *time.Timer
}

// first puts the first part of compressed into the reply f. If there are more parts, it caches the
// file and sets f.Handle.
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

	// Draw a handle that is not 0 and not in use. It is random, so that a handle from before a
	// restart is unlikely to match another file.
	var handle uint32
	for handle == 0 || l.byHandle[handle].compressed != nil {
		handle = rand.Uint32()
	}
	l.byHandle[handle] = cachedFile{compressed, time.AfterFunc(cachedFileTTL, func() { l.drop(handle) })}
	l.bytes += len(compressed)
	f.Gzip, f.Handle = compressed[:partBytes], handle
}

// next puts the part that q asks for into the reply f.
func (l *largeFiles) next(f *ops.BundleFile, q ops.BundleRequest) {
	l.mu.Lock()
	defer l.mu.Unlock()
	cached := l.byHandle[q.Handle]
	// This also catches an unknown or expired handle, for which cached is empty.
	if q.Offset >= uint32(len(cached.compressed)) {
		f.Problem = "the node has discarded the rest of it"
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
