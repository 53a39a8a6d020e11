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
			if end := tr.requirementsFor(2).refuse(&p); err != nil || (end != nil) != (passed && !later) {
				t.Errorf("gate passed: %v, peer upgraded: %v: %v, %v", passed, later, end, err)
			}
		}
	}
}

func TestPeerBelowTheClustersLevelIsRefused(t *testing.T) {
	tr := &Transport{cfg: Config{Level: func() uint8 { return 5 }}}
	for level, refused := range map[uint8]bool{0: true, 4: true, 5: false, 6: false} {
		sent := framing.Preface{Node: 2, Profile: framing.Profile{Upgraded: true, Level: level}}
		p, err := framing.ReadPreface(bytes.NewReader(sent.Append(nil)))
		if end := tr.requirementsFor(2).refuse(&p); err != nil || (end != nil) != refused {
			t.Errorf("a peer of level %d: %v, %v", level, end, err)
		}
	}
}

func TestPeerBelowTheClustersMachineVersionIsRefused(t *testing.T) {
	tr := &Transport{cfg: Config{Machine: func() uint32 { return 300 }}}
	for machine, refused := range map[uint32]bool{0: true, 299: true, 300: false, 1<<32 - 1: false} {
		sent := framing.Preface{Node: 2, Profile: framing.Profile{Upgraded: true, Level: 7, Machine: machine}}
		p, err := framing.ReadPreface(bytes.NewReader(sent.Append(nil)))
		end := tr.requirementsFor(2).refuse(&p)
		if err != nil || (end != nil && end.Reason == ReasonOutdated) != refused {
			t.Errorf("a peer of machine version %d: %v, %v", machine, end, err)
		}
	}
}
