package escape

import (
	"strings"
	"testing"
)

func TestWriter(t *testing.T) {
	const text, want = "é世\x1b[2J\r\x7f\u009b\x9b\u202e\t\n", `é世\u001b[2J\u000d\u007f\u009b\x9b\u202e\u0009` + "\n"
	var b strings.Builder
	n, err := (Writer{To: &b, Keep: "\n"}).Write([]byte(text))
	if n != len(text) || err != nil || b.String() != want {
		t.Errorf("wrote %q: %d, %v", b.String(), n, err)
	}
}
