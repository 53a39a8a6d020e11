package checksum

import (
	"bytes"
	"errors"
	"testing"
)

// The sums are the published check values of the two CRCs.
func TestStoredBytes(t *testing.T) {
	const body = "123456789"
	for p, sum := range map[Polynomial]string{Castagnoli: "\xe3\x06\x92\x83", IEEE: "\xcb\xf4\x39\x26"} {
		if got := p.Prepend([]byte(body)); string(got) != sum+body {
			t.Errorf("polynomial %x writes %q, want %q", p, got, sum+body)
		}
		if got, err := p.Verify([]byte(sum + body)); string(got) != body || err != nil {
			t.Errorf("polynomial %x reads %q: %v", p, got, err)
		}
	}
}

func TestDamageIsFound(t *testing.T) {
	content := Castagnoli.Prepend([]byte("body"))
	for i := range content {
		flipped := bytes.Clone(content)
		flipped[i] ^= 1
		for _, damaged := range [][]byte{content[:i], flipped} {
			if _, err := Castagnoli.Verify(damaged); !errors.Is(err, ErrMismatch) {
				t.Errorf("%q: %v", damaged, err)
			}
		}
	}
}
