//go:build integration

package ship

import (
	"testing"

	"flotilla/catalog"
	"flotilla/internal/format/level"
)

func TestAFinalizationAloneIsAChangeToSave(t *testing.T) {
	was := catalog.View{Upgraded: true, Finalized: level.Version09}
	now := catalog.View{Upgraded: true, Finalized: level.Version10}
	if catalogsDiffer(&was, &was) || !catalogsDiffer(&was, &now) {
		t.Error("the level does not decide whether the catalog is saved")
	}
}
