//go:build !race

package byteio

import (
	"bytes"
	"runtime"
	"testing"
)

// The race detector makes pools drop buffers at random.
func TestALargeFrameIsAllocatedOnce(t *testing.T) {
	const step, size, frames = 64 << 10, 300 << 10, 50
	body := make([]byte, size)
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	for range frames {
		if _, err := ReadFrameBody(bytes.NewReader(body), nil, size, step); err != nil {
			t.Fatal(err)
		}
	}
	runtime.ReadMemStats(&after)
	if times := float64(after.TotalAlloc-before.TotalAlloc) / frames / size; times > 1.5 {
		t.Errorf("a frame allocates %.1f times its size, want at most 1.5", times)
	}
}
