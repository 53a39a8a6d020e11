package library_test

import (
	"errors"
	"testing"
	"time"

	"flotilla"
)

func TestFeedReportsWhatARecoveryHasLost(t *testing.T) {
	withFeed(t, 3, feedConfig(3), func(t *testing.T, c *feedCluster) {
		survivor := c.followers()[0]
		lost := []flotilla.NodeID{c.Leader(1), c.followers()[1]}
		c.write(3, 0)
		intact := subscribeNow(t, c.at(survivor)).inBackground(20)
		c.Partition(survivor)
		c.write(5, 0)
		count, cursor := countAt(t, c.at(lost[0]))
		open := subscribe(t, c.at(survivor), count, cursor).inBackground(count + 1)
		for _, id := range lost {
			c.Kill(id)
		}
		time.Sleep(10 * time.Second)

		_, err := c.Node(survivor).Recover(t.Context(), flotilla.Lost{Nodes: lost})
		check(t, err)
		if err := <-open; !errors.Is(err, flotilla.ErrCompacted) {
			t.Errorf("a cursor beyond the survivor's log: %v", err)
		}
		c.written = 3
		c.write(17, 0)
		check(t, <-intact)
		err = subscribe(t, c.at(survivor), count, cursor).readThrough(count + 1)
		if !errors.Is(err, flotilla.ErrCompacted) {
			t.Errorf("a cursor whose index was used again: %v", err)
		}
	})
}

func TestFeedReportsARestore(t *testing.T) {
	withFeed(t, 2, feedConfig(1), func(t *testing.T, c *feedCluster) {
		c.write(3, 0)
		archive := c.Backup()
		c.write(5, 0)
		count, cursor := countAt(t, c.at(1))
		c.Restore(archive)

		c.written = 3
		idle := subscribeNow(t, c.at(c.away()))
		c.write(17, 0)
		check(t, idle.readThrough(20))
		for _, id := range c.Running() {
			err := subscribe(t, c.at(id), count, cursor).readThrough(count + 1)
			if !errors.Is(err, flotilla.ErrCompacted) {
				t.Errorf("Changes at node %d: %v", id, err)
			}
		}
		if c.hasEntriesAfter(c.Leader(1), cursor) {
			t.Error("Commands continues from an index of the earlier cluster")
		}
	})
}
