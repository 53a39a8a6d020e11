package quictransport

import (
	"testing"

	"flotilla/quictransport/framing"
	"flotilla/raft/wire"
)

// TestImageFromBeforeTheUpgrade: the image holds a program that keeps no record, so only its peer
// can notice.
func TestImageFromBeforeTheUpgrade(t *testing.T) {
	seen := wire.Start{Generation: 7, Incarnation: 3, Boot: 1}
	for name, tc := range map[string]struct {
		seen    wire.Start
		hello   framing.Preface
		refused bool
	}{
		"an earlier start":     {seen, framing.Preface{Generation: 7, Incarnation: 2}, true},
		"the same start again": {seen, framing.Preface{Generation: 7, Incarnation: 3}, true},
		"a downgrade":          {seen, framing.Preface{Generation: 7, Incarnation: 4}, false},
		"a new disk":           {seen, framing.Preface{Generation: 8, Incarnation: 1}, false},
		"never upgraded":       {wire.Start{Generation: 7}, framing.Preface{Generation: 7, Incarnation: 1}, false},
		"a peer with a record": {seen, framing.Preface{Generation: 7, Incarnation: 3, Boot: 1, KeepsStarts: true}, false},
	} {
		c := &conn{t: &Transport{}, peer: 2, preface: framing.Preface{Seen: tc.seen}}
		c.t.preface.Versions.Min, c.t.preface.Versions.Max = 1, 1
		tc.hello.Node, tc.hello.Versions = 2, c.t.preface.Versions
		if err := c.checkPeer(&tc.hello); (err != nil) != tc.refused {
			t.Errorf("%s: %v", name, err)
		}
	}
}
