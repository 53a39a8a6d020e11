package catalog

import (
	"fmt"
	"testing"

	"flotilla/internal/format/keydigest"
	"flotilla/internal/format/level"
)

func TestTheLastLocationsOfTheBackupAreRememberedFromLevel8(t *testing.T) {
	for at, want := range map[Level]int{level.Version07: 0, level.Version08: MaxFormerBackups} {
		c, path := bootstrapped(t)
		apply(t, c, 1, RaiseLevel{To: at, Founders: nodes(1, 2, 3)})
		for i := range uint64(MaxFormerBackups + 3) {
			location := fmt.Sprint("/place-", i)
			apply(t, c, 1, SetBackup{Backup{To: location, Series: 2 * i}}, SetBackup{Backup{To: location, Series: 2*i + 1}})
		}
		apply(t, c, 1, SetBackup{}, SetBackup{Backup{To: "/last"}})

		former := c.View().FormerBackups()
		if len(former) != want {
			t.Fatalf("at level %d, the former locations are %+v", at, former)
		}
		for i, got := range former {
			if want := (FormerBackup{To: fmt.Sprint("/place-", i+3), Series: uint64(2*i + 7)}); got != want {
				t.Errorf("location %d is %+v, want %+v", i, got, want)
			}
		}
		wantRoundTrips(t, c, path)
	}
}

func TestAFormerLocationKeepsItsSettingsFromLevel9(t *testing.T) {
	keys := []string{"age1a", "age1b"}
	for at, want := range map[Level]FormerBackup{
		level.Version08: {To: "/a", Series: 1},
		level.Version09: {To: "/a", Series: 1, KeepSeconds: 600, EverySeconds: 60, Keys: keydigest.Of(keys)},
	} {
		c, path := bootstrapped(t)
		apply(t, c, 1, RaiseLevel{To: at, Founders: nodes(1, 2, 3)})
		apply(t, c, 1, SetBackup{Backup{To: "/a", Series: 1, KeepSeconds: 600, EverySeconds: 60, Recipients: keys}})
		apply(t, c, 1, SetBackup{})
		if got := c.View().FormerBackups(); len(got) != 1 || got[0] != want {
			t.Errorf("at level %d, the former locations are %+v, want %+v", at, got, want)
		}
		wantRoundTrips(t, c, path)
	}
}

func TestAnotherNameForTheLocationIsNoMove(t *testing.T) {
	c, path := bootstrapped(t)
	apply(t, c, 1, RaiseLevel{To: level.Version09, Founders: nodes(1, 2, 3)})
	apply(t, c, 1, SetBackup{Backup{To: "/a", Series: 1}}, SetBackup{Backup{To: "/link", Series: 3, Continues: 1}})
	if got := c.View().FormerBackups(); len(got) > 0 {
		t.Errorf("the former locations are %+v", got)
	}
	wantRoundTrips(t, c, path)
}
