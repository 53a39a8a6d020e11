package birth

import (
	"crypto/x509"
	"testing"

	"flotilla/catalog"
)

func TestRestoredClusterKeepsTheUpgradeGate(t *testing.T) {
	for _, passed := range []bool{false, true} {
		r := Refounding{Plan: Plan{Authority: &x509.Certificate{}}, Old: &catalog.View{Upgraded: passed}}
		if _, v := r.Of(1); v.Upgraded != passed {
			t.Errorf("the saved cluster has passed the gate: %v, the restored one: %v", passed, v.Upgraded)
		}
	}
}
