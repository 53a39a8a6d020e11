//go:build integration

package backup_test

import (
	"errors"
	"testing"
	"time"

	"flotilla"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/records"
	"flotilla/server/backup/internal/ship"
)

func TestMixedHistoriesAreStillRefusedAfterASorting(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		for _, key := range []string{"earlier", "k"} {
			c.apply(g, put(key, "of the original", 0))
			c.wait(2 * contents.ShipInterval)
		}

		r := c.reader()
		histories, err := historiesNamed(t.Context(), r, "a")
		check(t, err)
		changes := histories[0].OfKind(records.KindChanges)
		e := changes[len(changes)-1].Extent
		content := ship.EncodeChanges(&e, []flotilla.Command{{Index: e.To, Term: 1, Data: put("k", "of the clone", 0)}}, nil)
		to := &local.Target{Bucket: r.Stored().Bucket, TimelineID: r.Stored().TimelineID}
		key := records.PackKey(to.TimelineID, 1, time.Now())
		check(t, contents.PutObject(t.Context(), to.Bucket, key, to.Writer(), func(w *records.ObjectWriter) error {
			return w.AddSmall(e, records.Ties{}, content)
		}))

		c.wait(contents.ShipInterval)
		c.apply(g, put("later", "of the original", 0))
		c.wait(2 * contents.ShipInterval)
		c.sort()
		if _, err := c.restored("a", contents.Moment{}); !errors.Is(err, contents.ErrMixed) {
			t.Errorf("the restore ends with %v", err)
		}
	})
}
