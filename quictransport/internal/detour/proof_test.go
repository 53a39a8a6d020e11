package detour

import "testing"

func TestOnlyLostEchoesKeepADetour(t *testing.T) {
	for name, c := range map[string]struct {
		// arrival is the order in which the echoes of each four probes come.
		arrival []uint64
		asks    bool
	}{
		"in order":          {[]uint64{1, 2, 3, 4}, false},
		"swapped in a tick": {[]uint64{2, 1, 4, 3}, false},
		"a tick overtaken":  {[]uint64{4, 3, 2, 1}, false},
		"one is lost":       {[]uint64{2, 1, 4}, true},
	} {
		t.Run(name, func(t *testing.T) {
			p := newPath(2, 0)
			p.hop, _ = hopPair(t, 1)
			p.accusedAt = 0
			for sent := uint64(0); sent < 3*proofLength; sent += 4 {
				for _, offset := range c.arrival {
					p.noteEcho(sent+offset, 0)
					if sent >= proofLength && p.asks(0) != c.asks {
						t.Fatalf("after echo %d, it asks for a detour: %t", sent+offset, !c.asks)
					}
				}
			}
		})
	}
}
