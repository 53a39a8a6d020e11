package cert

import (
	"fmt"
	"slices"
	"testing"

	"flotilla/catalog"
)

func TestPastTenantsBuryNoCertificateOnATerminal(t *testing.T) {
	var all []catalog.Revocation
	for i := range uint64(shownKeyspaces + 2) {
		all = append(all, catalog.Revocation{
			Kind: catalog.RevokedKeyspace,
			Name: fmt.Sprintf("past-%03d", i),
			At:   10 + i,
		})
	}
	all = append(all, catalog.Revocation{Kind: catalog.RevokedSerial, Name: "1f", At: 1})
	if shown, hidden := withLatestKeyspaces(all); hidden != 2 || !slices.Equal(shown, all[2:]) {
		t.Errorf("%d are hidden, and these are shown: %v", hidden, shown)
	}
}
