package timeline

import (
	"testing"

	"flotilla"
	"flotilla/internal/format/mvccwire"
)

// A base is dated when it is captured, which is after all its commands. So only the kind of command
// keeps a base that is several revisions beyond a stale position from being taken for a fork.
func TestCommandThatSkipsRevisionsShowsNoFork(t *testing.T) {
	for _, c := range []struct {
		name       string
		op         mvccwire.Op
		revisions  int64
		wantTooFew bool
	}{
		{"a put for one revision", mvccwire.OpPut, 1, false},
		{"a put for ten revisions", mvccwire.OpPut, 10, true},
		{"a follower's events", mvccwire.OpReplay, 10, false},
		{"a takeover", mvccwire.OpLink, 10, false},
		{"a recovery", mvccwire.OpRecover, 10, false},
	} {
		data := mvccwire.AppendTime(mvccwire.Request(c.op, nil), endTime-10)
		commands := []flotilla.Command{{Index: endIndex, Data: data}}
		if got := areTooFew(commands, c.revisions, endTime); got != c.wantTooFew {
			t.Errorf("%s: areTooFew = %t, want %t", c.name, got, c.wantTooFew)
		}
	}
}
