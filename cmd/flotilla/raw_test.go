package main

import (
	"fmt"
	"strings"
	"testing"

	"flotilla/cmd/flotilla/internal/escape"
)

func TestRawOutputReachesATerminalUnchanged(t *testing.T) {
	const value = "a\r\n\xff"
	var got strings.Builder
	sh := shell{out: escape.Writer{To: &got}, terminal: true}
	if fmt.Fprint(sh.binary(), value); got.String() != value {
		t.Errorf("%q", got.String())
	}
}
