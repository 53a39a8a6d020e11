package snapshotstream

import (
	"bytes"
	"testing"
)

// FuzzCheckpoint: parseCheckpoint never panics, and accepts only the canonical encoding.
func FuzzCheckpoint(f *testing.F) {
	f.Add(appendCheckpoint(nil, &checkpoint{id: ID{1}, seq: 7, offset: 4096, state: sealed}))
	f.Fuzz(func(t *testing.T, b []byte) {
		if len(b) >= 4 {
			reseal(b, len(b))
		}
		if m, ok := parseCheckpoint(b); ok && !bytes.Equal(appendCheckpoint(nil, &m), b) {
			t.Fatalf("%+v does not survive", m)
		}
	})
}
