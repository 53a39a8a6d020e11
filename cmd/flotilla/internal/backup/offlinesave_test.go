package backup

import (
	"strings"
	"testing"

	"flotilla"
	"flotilla/salvage"
)

func TestAbsentVotersAreAskedForOnlyIfTheyWouldHelp(t *testing.T) {
	absent := []flotilla.NodeID{3}
	for name, c := range map[string]struct {
		groups []salvage.Group
		asked  bool
	}{
		"one is absent":              {[]salvage.Group{{Verdict: salvage.Complete}, {Verdict: salvage.Uncertain, Absent: absent}}, true},
		"its log is damaged":         {[]salvage.Group{{Verdict: salvage.Uncertain, Absent: []flotilla.NodeID{2}}}, false},
		"none is absent":             {[]salvage.Group{{Verdict: salvage.Missing}}, false},
		"absent from a complete one": {[]salvage.Group{{Verdict: salvage.Complete, Absent: absent}, {Verdict: salvage.Incomplete}}, false},
	} {
		hint := overrideHint(&salvage.Report{Nodes: []flotilla.NodeID{1, 2}, Groups: c.groups})
		if strings.Contains(hint, "absent voters") != c.asked {
			t.Errorf("%s: %s", name, hint)
		}
	}
}
