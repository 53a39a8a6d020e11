//go:build integration

package backup_test

import (
	"errors"
	"os"
	"slices"
	"testing"

	"flotilla/internal/format/mvccwire"
	"flotilla/internal/host/steward"
	"flotilla/internal/testutil/admintest"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/read"
)

// deleteAndLose has the keyspace "a" apply a last command, and deletes it. The bucket then loses
// the files of the patterns that it has got meanwhile. It returns the state before that command.
func (c *cluster) deleteAndLose(last []byte, patterns ...string) recordedState {
	g := c.createBackedUp("a")
	shipped := c.putAndShip(g, "old")
	files := func() (all []string) {
		for _, pattern := range patterns {
			all = append(all, c.files(pattern)...)
		}
		return all
	}
	before := files()
	c.apply(g, last)
	c.warningOf(admintest.Of(c.nodes[1].Host), "a", steward.Gently)
	c.expectKept(g, false)
	for _, file := range files() {
		if !slices.Contains(before, file) {
			check(c.t, os.Remove(file))
		}
	}
	return shipped
}

func TestDeletedKeyspaceDoesNotComeBackOlder(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		left := c.deleteAndLose(put("k", "new", 0), "packs/*")
		expectLoss := func(when string) {
			t.Helper()
			if _, err := c.restored("a", contents.Moment{}); !errors.Is(err, read.ErrEndsBeforeDeletion) {
				t.Errorf("%s, the restore gives %v", when, err)
			}
			for _, name := range []string{"", "a"} {
				var faults error
				check(t, c.reader().Verify(t.Context(), name, nil, func(v read.Verdict) { faults = errors.Join(faults, v.Err) }))
				if !errors.Is(faults, read.ErrEndsBeforeDeletion) {
					t.Errorf("%s, the verification of %q gives %v", when, name, faults)
				}
			}
			c.expect("a", contents.Moment{Revision: left.revision}, left)
		}
		expectLoss("at once")

		c.create("b")
		c.wait(2 * contents.ShipInterval)
		c.sort()
		c.audit()
		expectLoss("after a sorting and an audit")
	})
}

func TestDeletedKeyspaceDoesNotComeBackWithEarlierUsers(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		addUser := mvccwire.UserAdd.Message(mvccwire.AppendBytes(nil, 1, []byte("u")))
		c.deleteAndLose(mvccwire.Request(mvccwire.OpAuth, addUser), "packs/*")
		if _, err := c.restored("a", contents.Moment{}); !errors.Is(err, read.ErrEndsBeforeDeletion) {
			t.Errorf("the restore gives %v", err)
		}
	})
}

func TestDeletedKeyspaceDoesNotComeBackOlderWithoutItsLastCatalog(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		left := c.deleteAndLose(put("k", "new", 0), "packs/*", "groups/*/*")
		c.wait(2 * contents.ShipInterval)
		if _, err := c.restored("a", contents.Moment{}); !errors.Is(err, contents.ErrNoMoment) {
			t.Errorf("the restore gives %v", err)
		}
		c.expect("a", contents.Moment{Revision: left.revision}, left)
	})
}

func TestDeletedKeyspaceWithAllItsUploadsIsSound(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		before := c.deleteAndLose(put("k", "new", 0))
		c.wait(2 * contents.ShipInterval)
		c.expectRevision("a", contents.Moment{}, before.revision+1)
		if _, faults := c.verify(); faults != nil {
			t.Error(faults)
		}
	})
}
