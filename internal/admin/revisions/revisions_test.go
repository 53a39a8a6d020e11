package revisions

import (
	"testing"
	"time"
)

func TestFreshRevisionsRiseAndStayShort(t *testing.T) {
	var last int64
	for year := 2000; year <= 2056; year++ {
		now := time.Date(year, time.June, 1, 0, 0, 0, 0, time.UTC)
		fresh := Fresh(0, now)
		if fresh <= last || Long(fresh) {
			t.Errorf("in %d: %d after %d", year, fresh, last)
		}
		last = fresh
		if next := Fresh(0, now.Add(time.Second)); year >= 2026 && next < fresh+100_000 {
			t.Errorf("in %d a second has only %d revisions", year, next-fresh)
		}
		if ahead := Fresh(fresh+5, now); ahead < fresh+safetyMargin || Long(ahead) {
			t.Errorf("in %d, ahead of the clock: %d", year, ahead)
		}
		if old := Fresh(now.AddDate(0, -1, 0).UnixMicro(), now); old < now.UnixMicro() {
			t.Errorf("in %d, version 0.3 may have given out %d", year, old)
		}
	}
}

func TestBumpLeadsAboveTheHistory(t *testing.T) {
	then := time.Date(2026, time.June, 1, 0, 0, 0, 0, time.UTC)
	const saved, long = 5, 2e15
	clock := Fresh(0, then)
	for name, c := range map[string]struct {
		history []Seen
		want    int64
	}{
		"no history":           {nil, 0},
		"behind the clock":     {[]Seen{{900, then}}, 0},
		"ahead of the clock":   {[]Seen{{clock + 7, then}}, clock + 7 + safetyMargin - saved},
		"long, then recreated": {[]Seen{{long, then}, {900, then}}, long + safetyMargin - saved},
		"long, then shortened": {[]Seen{{long, then}, {clock - 7, then}}, 0},
	} {
		if got := BumpAbove(c.history, saved); got != c.want {
			t.Errorf("%s: the bump is %d, want %d", name, got, c.want)
		}
	}
}

func TestAboveAlsoIfTheClockIsBehind(t *testing.T) {
	seen := time.Date(2027, time.March, 1, 0, 0, 0, 0, time.UTC)
	restored := Fresh(0, seen.Add(-time.Hour))
	history := []Seen{{3, seen.Add(-2 * time.Hour)}, {restored, seen}}
	for _, now := range []time.Time{seen, seen.AddDate(-1, 0, 0)} {
		if got := Above(history, 3, now); got <= restored || got < Fresh(0, now) {
			t.Errorf("at %v, the revision after %d is %d", now, restored, got)
		}
	}
}

func TestABumpInPlaceDiffersFromARestoreByVersion03(t *testing.T) {
	now := time.Date(2026, time.June, 1, 0, 0, 0, 0, time.UTC)
	long := now.UnixMicro()
	for step, want := range map[[2]int64]bool{
		{52, Fresh(0, now)}:                           true,
		{Fresh(0, now), Fresh(0, now) + safetyMargin}: true,
		{long, long + 2*safetyMargin + 50}:            true,
		{52, long}:                                    false,
		{52, 52 + safetyMargin}:                       false,
		{long, now.Add(time.Hour).UnixMicro()}:        false,
	} {
		if Bumped(step[0], step[1]) != want {
			t.Errorf("from %d to %d: want %v", step[0], step[1], want)
		}
	}
}

// A recovery adds safetyMargin to the revision of the survivors, which a copy may be ahead of.
func TestARecoveryOfLongRevisionsIsNoticedWhateverItHasLost(t *testing.T) {
	const long, lastShort = 2e15, 1e14 - 1
	for name, c := range map[string]struct {
		copied, compacted int64
		want              bool
	}{
		"nothing is lost":         {long, long + safetyMargin, true},
		"the copy has lagged":     {long, long + 20_000_000 + safetyMargin, true},
		"one write is lost":       {long, long - 1 + safetyMargin, true},
		"many writes are lost":    {long, long - 20_000_000 + safetyMargin, true},
		"two recoveries":          {long, long - 1 + 2*safetyMargin, true},
		"it makes revisions long": {lastShort, lastShort - 1 + safetyMargin, true},
		"a few ordinary writes":   {long, long + 500, false},
		"many ordinary writes":    {long, long + 20_000_000, false},
		"an earlier compaction":   {long, long - safetyMargin, false},
	} {
		if Skipped(c.copied, c.compacted) != c.want {
			t.Errorf("%s: want %v", name, c.want)
		}
	}
}
