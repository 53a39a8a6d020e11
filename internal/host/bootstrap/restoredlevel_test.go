package bootstrap

import (
	"crypto/x509"
	"testing"

	"flotilla/catalog"
)

func TestRestoredClusterKeepsItsUpgradeLevel(t *testing.T) {
	for _, old := range []*catalog.View{{}, {Upgraded: true}, {Upgraded: true, Finalized: 4}} {
		r := Refounding{Authority: &x509.Certificate{}, Old: old}
		if _, v := r.Of(1); v.Level() != old.Level() || IsNew(&v) {
			t.Errorf("saved at level %d, restored at %d; taken for a new cluster: %v",
				old.Level(), v.Level(), IsNew(&v))
		}
	}
}
