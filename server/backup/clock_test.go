package backup

import (
	"testing"
	"time"
)

func TestJumpOfTheClockIsDistrustedUntilItIsUndoneOrHasLasted(t *testing.T) {
	const year = 365 * 24 * time.Hour
	var w jumpWatch
	for _, step := range []struct{ uptime, off, want time.Duration }{
		{0, 0, 0},
		{time.Minute, time.Second, 0},
		{2 * time.Minute, year + time.Second, year},
		{3 * time.Minute, time.Second, 0},
		{4 * time.Minute, -year + time.Second, -year},
		{jumpTrustedAfter, -year + time.Second, -year},
		{jumpTrustedAfter + time.Hour, -year, 0},
	} {
		if got := w.observe(time.Unix(1e9, 0).Add(step.uptime+step.off), step.uptime); got != step.want {
			t.Errorf("after %v: a jump of %v, want %v", step.uptime, got, step.want)
		}
	}
}

func TestRetentionGoesByNoBaseThatIsDatedTooEarly(t *testing.T) {
	const now, keep = 100 * dayMillis, 7 * dayMillis
	for name, tc := range map[string]struct {
		change, base int64
		expired      int
	}{
		"both are old":             {now - 9*dayMillis, now - 8*dayMillis, 2},
		"the base is backdated":    {now - dayMillis, now - 50*dayMillis, 0},
		"the change is in a while": {now + 50*dayMillis, now - 8*dayMillis, 2},
	} {
		l := keyspaceHistory{[]piece{
			{extent: extent{Kind: kindBase, To: 1, Last: now - 60*dayMillis}},
			{extent: extent{Kind: kindChanges, From: 1, To: 2, Last: tc.change}},
			{extent: extent{Kind: kindBase, To: 2, Last: tc.base}},
		}}
		if expired, _ := l.expired(false, now, keep); len(expired) != tc.expired {
			t.Errorf("%s: %d pieces expire, want %d", name, len(expired), tc.expired)
		}
	}
}

func TestTimesInTheFutureHoldNothingUp(t *testing.T) {
	now := time.Now().UnixMilli()
	future := now + dayMillis
	if x := (watermark{To: 5, Until: future, Seen: now}).asOf(now); x != (watermark{To: 5, Seen: now}) {
		t.Errorf("watermark %+v", x)
	}
	for shipped, want := range map[int64]bool{future: true, now: false, now - dayMillis: true} {
		if got := (position{BaseAt: future, Shipped: shipped}).snapshotOlderThan(time.Hour); got != want {
			t.Errorf("a snapshot of %d ms from now is due: %v", shipped-now, got)
		}
	}
}
