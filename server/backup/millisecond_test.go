package backup_test

import (
	"errors"
	"testing"
	"time"

	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/read"
)

func TestATimeWithinTheMillisecondOfAWriteIsRefused(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		c.apply(g, put("k", "before", 0))
		c.apply(g, put("k", "within", 0))
		c.putAndShip(g, "after")
		since := time.Unix(1, 0)
		_, times, err := c.history(read.KeyQuery{Since: since})
		check(t, err)
		began, written := times[0], times[2]
		const half = 500 * time.Microsecond

		c.source.ExactTimes = true
		for at, want := range map[time.Time]int64{written: 3, written.Add(-half): 2, written.Add(3 * half): 3} {
			s, err := c.reader().Restore(t.Context(), "a", contents.Moment{Time: at})
			check(t, err)
			check(t, s.Close())
			if h := c.summary(read.KeyQuery{Since: since, Until: at}); s.Revision != want || h.Revision != want {
				t.Errorf("at %v: restored revision %d, and listed up to %d, want %d", at, s.Revision, h.Revision, want)
			}
		}

		expectRefusal := func(err error, before, after int64) {
			t.Helper()
			if e, ok := errors.AsType[*read.MillisecondError](err); !ok || e.Before != before || e.After != after {
				t.Errorf("got %v, want a refusal with the revisions %d and %d", err, before, after)
			}
		}
		_, err = c.reader().Restore(t.Context(), "a", contents.Moment{Time: written.Add(half)})
		expectRefusal(err, 2, 3)
		_, err = c.keyHistory(read.KeyQuery{Since: since, Until: written.Add(half)})
		expectRefusal(err, 2, 3)
		_, err = c.reader().Restore(t.Context(), "a", contents.Moment{Time: began.Add(half)})
		expectRefusal(err, 0, 1)
		if h := c.summary(read.KeyQuery{Since: written.Add(half)}); h.Changes != 2 || h.AtSince != 1 {
			t.Errorf("since that time: %d changes, of which %d share its millisecond", h.Changes, h.AtSince)
		}
	})
}
