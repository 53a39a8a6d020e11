package snapshotstream

import (
	"bytes"
	"testing"
)

// FuzzMark: parseMark never panics, and accepts only the canonical encoding.
func FuzzMark(f *testing.F) {
	f.Add(appendMark(nil, &mark{id: ID{1}, seq: 7, offset: 4096, state: sealed}))
	f.Fuzz(func(t *testing.T, b []byte) {
		if len(b) >= 4 {
			reseal(b, len(b))
		}
		if m, ok := parseMark(b); ok && !bytes.Equal(appendMark(nil, &m), b) {
			t.Fatalf("%+v does not survive", m)
		}
	})
}
