package querykind

import (
	"testing"

	"flotilla/internal/format/mvccwire"
)

func TestIsScan(t *testing.T) {
	for name, c := range map[string]struct {
		op      mvccwire.Op
		message string
		want    bool
	}{
		"one key":            {mvccwire.OpRange, "\x0a\x01a", false},
		"from a to b":        {mvccwire.OpRange, "\x0a\x01a\x12\x01b", true},
		"truncated":          {mvccwire.OpRange, "\x0a\x01a\x12\x05b", false},
		"a lease":            {mvccwire.OpLeaseInfo, "\x08\x07", false},
		"a lease's keys":     {mvccwire.OpLeaseInfo, "\x08\x07\x10\x01", true},
		"a transaction":      {mvccwire.OpTxn, "", true},
		"a check of a right": {mvccwire.OpPermit, "", false},
	} {
		if got := IsScan(mvccwire.Request(c.op, []byte(c.message))); got != c.want {
			t.Errorf("%s: %v", name, got)
		}
	}
	if IsScan(nil) {
		t.Error("an empty query is a scan")
	}
}
