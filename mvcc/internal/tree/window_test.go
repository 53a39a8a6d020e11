package tree

import (
	"bytes"
	"math/rand/v2"
	"testing"
)

type countedFile struct {
	content []byte
	reads   int
}

func (f *countedFile) ReadAt(b []byte, offset int64) (int, error) {
	f.reads++
	return bytes.NewReader(f.content).ReadAt(b, offset)
}

func TestWindowReadsAheadInTheLeavesOfSeveralMerges(t *testing.T) {
	const merges, leaves = 5, 1000
	f, w := &countedFile{content: make([]byte, leaves*smallLeafBytes)}, new(window)
	_, _ = rand.NewChaCha8([32]byte{}).Read(f.content)
	read := func(i int) {
		r := ref{offset: int64(i%merges*leaves/merges+i/merges) * smallLeafBytes, size: smallLeafBytes}
		n, err := w.read(f, r)
		must(t, err)
		if !bytes.Equal(n, f.content[r.offset:][:r.size]) {
			t.Fatalf("leaf %d has other bytes than the file", i)
		}
	}
	for i := range leaves {
		read(i)
	}

	if f.reads > leaves/8 {
		t.Errorf("%d reads for %d leaves", f.reads, leaves)
	}
	clear(f.content)
	w.empty()
	for i := range merges {
		read(leaves - 1 - i)
	}
}
