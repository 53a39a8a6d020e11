package shell

import (
	"fmt"
	"strings"
	"testing"

	"flotilla/cmd/flotilla/internal/escape"
)

func TestRawOutputReachesATerminalUnchanged(t *testing.T) {
	const value = "a\r\n\xff"
	var got strings.Builder
	sh := Shell{Out: escape.Writer{To: &got}, Terminal: true}
	fmt.Fprint(sh.Binary(), value)
	if got.String() != value {
		t.Errorf("%q", got.String())
	}
}
