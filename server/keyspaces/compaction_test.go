package keyspaces

import (
	"math/rand/v2"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"testing"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/admin/tenant/retention"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/testutil/testenv"
)

var must = testenv.Must

func TestAutoCompactionKeepsItsRetention(t *testing.T) {
	hourly := []int64{10, 20, 20, 30, 30, 30, 30}
	for _, x := range []struct {
		retention Retention
		obsolete  int64
		want      []int64
	}{
		{Retention{Age: 2 * time.Hour}, 1, []int64{0, 0, 10, 20, 0, 30, 0}},
		{Retention{Revisions: 15}, 1, []int64{0, 5, 0, 15, 0, 0, 0}},
		{Retention{Age: 2 * time.Hour, Revisions: 5}, 1, []int64{0, 0, 10, 20, 0, 25, 0}},
		{Retention{Age: time.Hour}, 0, []int64{0, 0, 0, 0, 0, 0, 0}},
	} {
		var tl revisionClock
		var got []int64
		s, now := mvccwire.Summary{Size: 100 + x.obsolete, SizeInUse: 100}, time.Now()
		for _, s.Revision = range hourly {
			tl.record(retention.Policy(x.retention), s.Revision, now)
			got = append(got, tl.due(s, now))
			s.Compacted, now = slices.Max(got), now.Add(time.Hour)
		}
		if !slices.Equal(got, x.want) || len(tl.samples) != 1 {
			t.Errorf("%+v: compactions at %v, and %d samples left", x, got, len(tl.samples))
		}
	}
}

func TestAKeyspaceIsNotCompactedBeforeItHasItsName(t *testing.T) {
	v := &catalog.View{
		Groups: []catalog.Group{{ID: 0}, {ID: 1, Name: "live"}, {ID: 2}, {ID: 3, Name: "successor", Until: 1}},
	}
	for id := range flotilla.GroupID(5) {
		if got := hasOrdinaryName(v, id); got != (id == 1) {
			t.Errorf("group %d is in service: %v", id, got)
		}
	}
}

// The retention changes, and the timeline is handed on as over a restart or to another replica, at
// random moments.
func TestNoRevisionIsCompactedEarlyOrMuchTooLate(t *testing.T) {
	for seed := range uint64(20) {
		rng, now, tl := rand.New(rand.NewPCG(seed, 0)), time.Now(), new(revisionClock)
		s := mvccwire.Summary{Revision: 1, Size: 2, SizeInUse: 1}
		createdAt := []time.Time{now, now}
		const longest = 200 * time.Second
		p := retention.Policy{Age: longest}
		for range 2000 {
			now = now.Add(time.Second)
			switch n := rng.IntN(100); {
			case n < 30:
				s.Revision, createdAt = s.Revision+1, append(createdAt, now)
			case n < 35:
				ages := tl.ages(now)
				tl = new(revisionClock)
				if n < 33 {
					tl.record(p, s.Revision, now)
				}
				tl.mergeOlder(ages, now)
			case n == 35:
				p.Age = longest >> rng.IntN(4)
			}

			tl.record(p, s.Revision, now)
			if revision := tl.due(s, now); revision > 0 {
				s.Compacted = revision
				if now.Sub(createdAt[revision]) < p.Age {
					t.Fatalf("seed %d: history of %v is compacted under a retention of %v",
						seed, now.Sub(createdAt[revision]), p.Age)
				}
			}

			next := max(s.Compacted, 1) + 1
			if next <= s.Revision && now.Sub(createdAt[next]) > p.Age+longest/10+time.Second {
				t.Fatalf("seed %d: history of %v is left under a retention of %v",
					seed, now.Sub(createdAt[next]), p.Age)
			}
		}
	}
}

func TestDamagedOrForeignAgesAreNotUsed(t *testing.T) {
	f := revisionClockFile{dir: t.TempDir()}
	ages := []keyspaceAges{{7, []revisionAge{{5000, 9}}}}
	must(t, f.write(ages))
	if got, err := f.read(); !reflect.DeepEqual(got, ages) {
		t.Fatalf("read %v, %v", got, err)
	}
	path := filepath.Join(f.dir, agesFile)
	intact, _ := os.ReadFile(path)
	for i := range intact { // some of these bytes are the cluster's id
		damaged := slices.Clone(intact)
		damaged[i] ^= 2
		must(t, os.WriteFile(path, damaged, 0o600))
		if got, _ := f.read(); got != nil {
			t.Errorf("with byte %d changed, read %v", i, got)
		}
	}
}
