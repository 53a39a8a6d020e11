package pagecache

import "os"

// stepBytes is the unit in which WriteAt hands a file to the disk.
const stepBytes = 1 << 20

// WriteAt is like f.WriteAt, but also starts the write-back of each step of the file that b
// completes. Only a sync makes the bytes durable.
func WriteAt(f *os.File, b []byte, offset int64) (int, error) {
	n, err := f.WriteAt(b, offset)
	if first, end := offset/stepBytes, (offset+int64(n))/stepBytes; first < end {
		startWriteback(f, first*stepBytes, (end-first)*stepBytes)
	}
	return n, err
}
