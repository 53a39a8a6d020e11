package quictransport

import (
	"bytes"
	"testing"

	"flotilla/quictransport/framing"
)

func TestOlderPeerIsRefusedAfterTheUpgrade(t *testing.T) {
	for _, passed := range []bool{false, true} {
		for _, later := range []bool{false, true} {
			sent := framing.Preface{Node: 2, Profile: framing.Profile{Upgraded: later}}
			p, err := framing.ReadPreface(bytes.NewReader(sent.Append(nil)))
			tr := &Transport{cfg: Config{Upgraded: func() bool { return passed }}}
			if end := tr.expect(2).refuse(&p); err != nil || (end != nil) != (passed && !later) {
				t.Errorf("gate passed: %v, peer upgraded: %v: %v, %v", passed, later, end, err)
			}
		}
	}
}
