//go:build integration

package crossings

import (
	"fmt"
	"testing"
	"testing/synctest"
)

// The seeds of TestCrossings have this ending only now and then.
func TestCloneThatReachesTheBackup(t *testing.T) {
	for _, draw := range "AB" {
		t.Run(fmt.Sprintf("draw %c", draw), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newCrossing(t, oneSite.seed, oneSite.sites, false)
				w.takeIfApplies("backup configure")
				if !w.isSaved() {
					t.Fatal("the site has no backup")
				}
				w.endWithClone(w.dice(byte(draw)))
			})
		})
	}
}
