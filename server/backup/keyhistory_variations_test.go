//go:build integration

package backup_test

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"flotilla/catalog"
	"flotilla/internal/format/mvccwire"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/read"
)

func (c *cluster) expectNoHistory(q read.KeyQuery, want error, text string) {
	c.t.Helper()
	if got, _, err := c.history(q); !errors.Is(err, want) || !strings.Contains(err.Error(), text) {
		c.t.Errorf("got %q, %v\nwant the error %q with %q", got, err, want, text)
	}
}

// expectIncomplete checks the entries of a history, and the reason why it lacks others.
func (c *cluster) expectIncomplete(q read.KeyQuery, reason string, want ...string) {
	c.t.Helper()
	c.expectHistory(q, want...)
	if h := c.summary(q); h.Missing == nil || !strings.Contains(h.Missing.Error(), reason) {
		c.t.Errorf("got the reason %v, want %q", h.Missing, reason)
	}
}

func TestKeyHistoryMarksAGap(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		began := time.Now()
		c.putAndShip(g, "before")
		c.stopBackup()
		c.wait(time.Minute)
		within := c.apply(g, put("k", "within", 0)).time
		c.configure(catalog.Backup{})
		c.putAndShip(g, "after")

		c.expectIncomplete(read.KeyQuery{Since: began}, "has a gap", "put k=before @2", "gap", "state k=within @3", "put k=after @4")
		c.expectIncomplete(read.KeyQuery{Since: within}, "has a gap", "gap", "state k=within @3", "put k=after @4")
		c.expectIncomplete(read.KeyQuery{Since: began, Until: within}, "has a gap", "put k=before @2")
	})
}

func TestKeyHistoryKeepsAnIdleChainOfAReplacedKeyspace(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		c.stopBackup()
		c.wait(time.Minute)
		within := c.apply(g, put("k", "within", 0)).time
		c.configure(catalog.Backup{})
		c.replace(c.nodes[1], "a", g)
		c.wait(2 * contents.ShipInterval)

		c.expectHistory(read.KeyQuery{Since: time.Unix(1, 0)}, "begin", "gap", "state k=within @2", "restore", "state k=within @2")
		c.expectIncomplete(read.KeyQuery{Since: within}, "has a gap", "gap", "state k=within @2", "restore", "state k=within @2")
	})
}

func TestKeyHistoryOfAReplacedKeyspaceLacksNothing(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		c.putAndShip(g, "before")
		c.wait(time.Minute)
		idle := time.Now()
		c.wait(time.Minute)
		c.replace(c.nodes[1], "a", g)
		c.wait(2 * contents.ShipInterval)

		if h := c.summary(read.KeyQuery{Since: time.Unix(1, 0)}); h.Missing != nil {
			t.Errorf("the whole history lacks something: %v", h.Missing)
		}
		if h := c.summary(read.KeyQuery{Since: time.Unix(1, 0), Until: idle}); h.Missing != nil || !h.Complete.Equal(idle) {
			t.Errorf("the history until %v is complete up to %v: %v", idle, h.Complete, h.Missing)
		}
	})
}

func TestKeyHistoryMarksARecovery(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		began := time.Now()
		check(t, c.write(c.nodes[1], g, put("k", "before", 0)))
		check(t, c.write(c.nodes[1], g, mvccwire.Recover(1000, time.Now().UnixMilli())))
		after := c.putAndShip(g, "after")
		c.expectIncomplete(read.KeyQuery{Since: began}, "recovered",
			"put k=before @2", "recovery", "state k=before @2", fmt.Sprint("put k=after @", after.revision))
	})
}

// A recovery from a survivor that lagged has lost whatever was written before it.
func TestATimeBeforeARecoveryIsInDoubt(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		c.putAndShip(g, "early")
		early := time.Now()
		c.wait(time.Minute)
		c.putAndShip(g, "last")
		c.wait(time.Hour)
		outage := time.Now()
		c.wait(time.Hour)
		check(t, c.write(c.nodes[1], g, put("k", "only at the survivor", 0)))
		c.wait(time.Second)
		check(t, c.write(c.nodes[1], g, mvccwire.Recover(1000, time.Now().UnixMilli())))
		c.wait(time.Second)
		after := time.Now()
		c.wait(time.Second)
		c.putAndShip(g, "after")

		for at, want := range map[time.Time]bool{early: false, outage: true, after: false} {
			s, err := c.reader().Restore(t.Context(), "a", contents.Moment{Time: at})
			check(t, err)
			h, err := c.reader().KeyHistory(t.Context(), read.KeyQuery{
				Name: "a", Groups: []wire.GroupID{s.Group}, Keys: mvccwire.PrefixRange(nil), Since: early, Until: at,
			})
			check(t, err)
			if s.PrecedesRecovery() != want || h.MayMissWrites != want {
				t.Errorf("at %v: the state says %t and the history %t, want %t", at, s.PrecedesRecovery(), h.MayMissWrites, want)
			}
			check(t, errors.Join(s.Close(), h.Close()))
		}
	})
}

func TestKeyHistoryRefusesAnotherTenantsTime(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		first := c.createBackedUp("a")
		began := time.Now()
		c.putAndShip(first, "first")
		c.delete("a")
		free := time.Now()
		c.wait(time.Minute)
		second := c.create("a")
		c.wait(2 * contents.ShipInterval)
		c.putAndShip(second, "second")

		own := []wire.GroupID{second}
		c.expectNoHistory(read.KeyQuery{Groups: own, Since: began}, read.ErrOtherTenant, "begins after that")
		c.expectNoHistory(read.KeyQuery{Groups: own, Since: time.Unix(1, 0)}, read.ErrOtherTenant, "begins after that")
		c.expectHistory(read.KeyQuery{Groups: own, Since: free}, "begin", "put k=second @2")

		_, err := c.reader().Purge(t.Context(), []wire.GroupID{first})
		check(t, err)
		c.expectNoHistory(read.KeyQuery{Groups: own, Since: began}, contents.ErrNoMoment, "purged")
	})
}

func TestKeyHistoryListsNothingOfADamagedOrLostObject(t *testing.T) {
	simulate(t, 1, func(t *testing.T, c *cluster) {
		c.threeRuns(catalog.Backup{})
		all := read.KeyQuery{Since: time.Unix(1, 0)}
		changes := c.files("keyspaces/a/*/changes-*")
		stored, err := os.ReadFile(changes[2])
		check(t, err)
		stored[20] ^= 1
		check(t, os.WriteFile(changes[2], stored, 0o600))
		c.expectNoHistory(all, contents.ErrDamaged, "")

		c.remove(changes[1])
		if h := c.summary(all); h.Missing == nil || h.Latest {
			t.Errorf("got %+v, want a history that ends at a gap", h)
		}
	})
}

// The deletion is one revision that takes several slices.
func TestKeyHistoryOfLargeRevisions(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		began := time.Now()
		const keys = 12
		for i := range keys {
			check(t, c.write(c.nodes[1], g, put(fmt.Sprintf("%02d", i)+strings.Repeat("k", 1<<20), "v", 0)))
		}
		c.apply(g, mvccwire.Request(mvccwire.OpDeleteRange, mvccwire.AppendBytes(mvccwire.AppendBytes(nil, 1, []byte{0}), 2, []byte{0})))
		c.wait(2 * contents.ShipInterval)

		lines, _, err := c.history(read.KeyQuery{Since: began})
		check(t, err)
		var got, want []string
		for i := range 2 * keys {
			want = append(want, fmt.Sprintf("%s %02d", []string{"put", "delete"}[i/keys], i%keys))
		}
		for _, line := range lines {
			got = append(got, line[:strings.Index(line, " ")+3])
		}
		if !slices.Equal(got, want) {
			t.Errorf("got %q", got)
		}
	})
}
