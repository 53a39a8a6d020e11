package byteio

import (
	"bytes"
	"math/rand/v2"
	"testing"
)

// A buffer that was recycled although a caller has it would be overwritten by the next frame.
func TestFrameBodiesKeepTheirBytes(t *testing.T) {
	const step = 4 << 10
	var sent, got [][]byte
	for i, size := range []int{step, 4 * step, 4*step + 1, 2 * step, 9 * step, 16 * step, 17 * step} {
		for _, arrived := range []int{size, size / 2} {
			body := make([]byte, arrived)
			_, _ = rand.NewChaCha8([32]byte{byte(i), byte(len(sent))}).Read(body)
			read, err := ReadFrameBody(bytes.NewReader(body), nil, size, step)
			if (err == nil) != (arrived == size) {
				t.Fatalf("%d of %d bytes have arrived: %v", arrived, size, err)
			}
			sent, got = append(sent, body), append(got, read)
		}
	}
	for i := range sent {
		if !bytes.Equal(got[i], sent[i]) {
			t.Errorf("the body of %d bytes has changed", len(sent[i]))
		}
	}
}
