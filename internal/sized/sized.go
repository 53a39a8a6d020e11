// Package sized reads and writes length-prefixed frames: a big-endian uint32, then that many bytes.
// Each protocol checks the length against its own limit before it reads the body.
package sized

import (
	"encoding/binary"
	"io"
)

// HeaderBytes is the size of the length prefix.
const HeaderBytes = 4

// Append appends body as one frame.
func Append(dst, body []byte) []byte {
	return append(binary.BigEndian.AppendUint32(dst, uint32(len(body))), body...)
}

// SetLength fills in the prefix of a frame that was built in place.
func SetLength(frame []byte) { binary.BigEndian.PutUint32(frame, uint32(len(frame)-HeaderBytes)) }

// Length decodes the prefix at the start of frame.
func Length(frame []byte) uint32 { return binary.BigEndian.Uint32(frame) }

// ReadBody reads n bytes, reusing the memory of buf. It allocates at most step bytes, step > 0, before any have arrived and then
// doubles, so a false length costs little memory. On failure it returns the bytes read so far and the error of io.ReadFull.
func ReadBody(r io.Reader, buf []byte, n, step int) ([]byte, error) {
	buf = buf[:0]
	for len(buf) < n {
		if len(buf) == cap(buf) {
			buf = append(make([]byte, 0, min(n, max(step, 2*len(buf)))), buf...)
		}
		got, err := io.ReadFull(r, buf[len(buf):min(n, cap(buf))])
		buf = buf[:len(buf)+got]
		if err != nil {
			return buf, err
		}
	}
	return buf, nil
}
