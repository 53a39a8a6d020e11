package quictransport

import (
	"bytes"
	"strings"
	"testing"

	"flotilla/internal/format/level"
	"flotilla/quictransport/framing"
)

func TestPeerOlderThanMinLevelGetsOneRefusal(t *testing.T) {
	const want = "node 2 is older than flotilla 0.10, and cannot run beside 0.11: stop all nodes"
	older := []framing.Profile{{}, {Keyspaces: true}, {Upgraded: true}, {Upgraded: true, Level: uint8(level.MinServing) - 1}}
	for _, at := range []level.Level{level.MinServing, level.Top} {
		tr := &Transport{cfg: Config{Level: func() uint8 { return uint8(at) }}}
		for _, profile := range older {
			sent := framing.Preface{Node: 2, Profile: profile}
			p, err := framing.ReadPreface(bytes.NewReader(sent.Append(nil)))
			if end := tr.requirementsFor(2).refuse(&p); err != nil || end == nil || !strings.HasPrefix(end.Text, want) {
				t.Errorf("%+v at level %d: %v, %v", profile, at, end, err)
			}
		}
	}
}

func TestPeerBelowTheClustersLevelIsRefused(t *testing.T) {
	tr := &Transport{cfg: Config{Level: func() uint8 { return 10 }}}
	for level, refused := range map[uint8]bool{0: true, 9: true, 10: false, 11: false} {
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
