package catalog

import (
	"fmt"
	"testing"

	"flotilla/internal/format/level"
)

func TestTheLastPlacesOfTheBackupAreRememberedFromLevel8(t *testing.T) {
	for at, want := range map[Level]int{level.Version07: 0, level.Version08: MaxFormerBackups} {
		c, path := bootstrapped(t)
		apply(t, c, 1, RaiseLevel{To: at, Founders: nodes(1, 2, 3)})
		for i := range uint64(MaxFormerBackups + 3) {
			place := fmt.Sprint("/place-", i)
			apply(t, c, 1, SetBackup{Backup{To: place, Series: 2 * i}}, SetBackup{Backup{To: place, Series: 2*i + 1}})
		}
		apply(t, c, 1, SetBackup{}, SetBackup{Backup{To: "/last"}})

		former := c.View().FormerBackups()
		if len(former) != want {
			t.Fatalf("at level %d, the former places are %+v", at, former)
		}
		for i, got := range former {
			if want := (FormerBackup{To: fmt.Sprint("/place-", i+3), Series: uint64(2*i + 7)}); got != want {
				t.Errorf("place %d is %+v, want %+v", i, got, want)
			}
		}
		wantRoundTrips(t, c, path)
	}
}
