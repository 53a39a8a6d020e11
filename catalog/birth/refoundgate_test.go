package birth

import (
	"testing"

	"flotilla/catalog"
)

func TestRestoredClusterKeepsTheUpgradeGate(t *testing.T) {
	for _, passed := range []bool{false, true} {
		r := Refounding{Old: &catalog.View{Upgraded: passed}}
		if _, v := r.Of(1); v.Upgraded != passed {
			t.Errorf("the saved cluster has passed the gate: %v, the restored one: %v", passed, v.Upgraded)
		}
	}
}
