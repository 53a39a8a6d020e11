package byteio

import (
	"bytes"
	"math/rand/v2"
	"testing"
)

func TestAppendIsAppend(t *testing.T) {
	data := make([]byte, 3*step+7)
	_, _ = rand.NewChaCha8([32]byte{}).Read(data) // never fails
	for _, cut := range []int{0, 1, step + 1, len(data) - step, len(data)} {
		got := AppendLarge(CloneLarge(data[:cut]), data[cut:])
		if !bytes.Equal(got, data) || &got[0] == &data[0] {
			t.Errorf("cut at %d: the result differs, or is no copy", cut)
		}
	}
	if CloneLarge(nil) != nil || CloneLarge([]byte{}) == nil {
		t.Error("nil and empty are not kept apart")
	}
}
