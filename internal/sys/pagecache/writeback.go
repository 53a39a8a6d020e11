package pagecache

import "os"

const stepBytes = 1 << 20

// WriteAt is f.WriteAt, and starts the write-back of each step that b completes. Only a sync makes
// the bytes durable.
func WriteAt(f *os.File, b []byte, offset int64) (int, error) {
	n, err := f.WriteAt(b, offset)
	if first, end := offset/stepBytes, (offset+int64(n))/stepBytes; first < end {
		start(f, first*stepBytes, (end-first)*stepBytes)
	}
	return n, err
}
