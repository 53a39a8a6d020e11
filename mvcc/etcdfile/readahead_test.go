package etcdfile

import (
	"bytes"
	"math/rand/v2"
	"testing"
)

func TestReadingAheadChangesNoResult(t *testing.T) {
	data, rng := make([]byte, 1<<20), rand.New(rand.NewPCG(1, 2))
	_, _ = rand.NewChaCha8([32]byte{}).Read(data)
	var ahead readAhead
	file, off := bytes.NewReader(data), int64(0)
	for range 2000 {
		size := 1 + rng.IntN(1<<rng.IntN(20))
		got, want := make([]byte, size), make([]byte, size)
		n, err := ahead.readAt(file, got, off)
		if wantN, wantErr := file.ReadAt(want, off); n != wantN || err != wantErr || !bytes.Equal(got, want) {
			t.Fatalf("%d bytes at %d differ: read %d, %v; want %d, %v", size, off, n, err, wantN, wantErr)
		}
		off += rng.Int64N(2 * int64(size))
		if rng.IntN(20) == 0 {
			off = rng.Int64N(file.Size())
		}
	}
}
