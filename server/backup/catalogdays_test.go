//go:build integration

package backup_test

import (
	"testing"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/ship"
)

// A run lasts one day of these tests, and their retention four.
const (
	shortDay  = time.Minute
	shortKeep = 4 * shortDay
)

var shortRetention = catalog.Backup{KeepSeconds: int64(shortKeep / time.Second)}

// Each letter of a calendar is a day with a job (j), an election (e), a restart of all nodes (r),
// or nothing at all. The nodes end the runs and apply the retention on their own schedule.
func TestCatalogsOfOrdinaryDays(t *testing.T) {
	for name, test := range map[string]struct {
		nodes    int
		calendar string
	}{
		"a job each day":         {1, "jjjjjjjjjjjjjjjj"},
		"a quiet cluster":        {1, "j............j.."},
		"elections and restarts": {3, "jej.jrjerj..e.......r.."},
	} {
		t.Run(name, func(t *testing.T) {
			simulateRunning(t, test.nodes, func(t *testing.T, c *cluster) {
				c.growCatalog()
				c.configure(shortRetention)
				jobs := map[string]time.Time{}
				for day, event := range test.calendar {
					midnight := time.Now().Add(shortDay)
					switch event {
					case 'j':
						name, at := c.job()
						jobs[name] = at
					case 'e':
						c.elect()
					case 'r':
						c.killAll()
						c.startAll()
					}
					c.wait(time.Until(midnight))
					c.expectNoLoss()
					c.expectCatalogsOf(jobs)
					if t.Failed() {
						t.Fatalf("after day %d, the catalogs are %v", day, c.files("groups/0/*"))
					}
				}
				c.expectCatalog()
			})
		})
	}
}

// catalogLeader returns the node that leads group 0.
func (c *cluster) catalogLeader() *ship.Shipper {
	meta, _ := c.nodes[1].Host.Replica(wire.MetadataGroup)
	return c.nodes[meta.Leader]
}

// elect has the next node lead group 0.
func (c *cluster) elect() {
	c.lead(wire.MetadataGroup, c.catalogLeader().Host.NodeID()%flotilla.NodeID(len(c.Addrs))+1)
}

// expectNoLoss audits, and checks that no audit so far has found a loss.
func (c *cluster) expectNoLoss() {
	c.t.Helper()
	leader := c.catalogLeader()
	check(c.t, leader.Gate.RunWork(local.WorkAuditing, leader.Host.View().Backup(), leader.Auditor.Audit))
	for id, s := range c.nodes {
		if losses := s.Audits.Losses(); losses > 0 {
			c.t.Errorf("node %d has reported %d losses", id, losses)
		}
	}
	c.expectFindings("after an audit")
}

// expectCatalogsOf checks that the bucket has the catalogs of the recent jobs, and not those of old
// ones. jobs has a time at which each existed.
func (c *cluster) expectCatalogsOf(jobs map[string]time.Time) {
	c.t.Helper()
	// A pass of the retention may come a day after an object has expired.
	const lifetime = 2*shortKeep + shortDay
	r := c.reader()
	for _, p := range c.savedCatalogs() {
		saved, err := r.Stored().ReadCatalog(c.t.Context(), p)
		check(c.t, err)
		for name, at := range jobs {
			if _, found := saved.Keyspace(name); found && time.Since(at) > lifetime {
				c.t.Errorf("%s still has a job from %v ago", p.Object.Key, time.Since(at))
			}
		}
	}
	for name, at := range jobs {
		if time.Since(at) < shortKeep {
			c.expectKeyspaceAt(name, at)
		}
	}

	// A day saves a whole catalog and the three of a job, each with at most one spare.
	const most = int(lifetime/shortDay+1) * 4 * 2
	if objects := len(c.files("groups/0/*")); objects > most {
		c.t.Errorf("the catalogs take %d objects, want at most %d", objects, most)
	}
}

// The whole catalog that ends a run has nothing that a survivor lacks, whatever group 0 has logged
// since the last change.
func TestRecoveryAfterTheEndOfARunKeepsTheTimeline(t *testing.T) {
	for name, meanwhile := range map[string]func(*cluster){
		"nothing else happens": func(*cluster) {},
		"an election":          (*cluster).elect,
		"an election without the survivor": func(c *cluster) {
			c.kill(3)
			c.elect()
		},
	} {
		t.Run(name, func(t *testing.T) {
			simulateRunning(t, 3, func(t *testing.T, c *cluster) {
				c.growCatalog()
				c.configure(shortRetention)
				c.lead(wire.MetadataGroup, 1)
				c.job()
				if newest := contents.LastPiece(c.savedCatalogs()); !newest.IsDiff() {
					t.Fatal("the job has saved no diff")
				}
				meanwhile(c)
				c.wait(shortDay)
				c.expectWholeCatalog("at the end of the run")

				c.killAll()
				c.Start(3)
				c.recoverWithout([]flotilla.NodeID{1, 2})
				s := c.nodes[3]
				if view := s.Host.View(); view.Backup().Timeline != "" || !s.Reconciler.IsReconciled(view) {
					t.Errorf("the backup is in life %q, with the findings %v", view.Backup().Timeline, c.findings())
				}
			})
		})
	}
}

// A change that coincides with the end of a run is one that a recovery can lose.
func TestChangedCatalogThatEndsARunHasALaterIndex(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		c.growCatalog()
		c.configure(shortRetention)
		c.job()
		c.setBucketUp(false)
		c.wait(shortDay)
		before := c.nodes[1].Host.View().Applied
		c.create("late")
		c.setBucketUp(true)
		c.wait(shortDay / 2)

		r := c.reader()
		for _, p := range c.savedCatalogs() {
			saved, err := r.Stored().ReadCatalog(t.Context(), p)
			check(t, err)
			if _, found := saved.Keyspace("late"); found && p.To <= before {
				t.Errorf("%s has a change from after the index %d", p.Object.Key, before)
			}
		}
		c.expectKeyspaceAt("late", time.Now())
	})
}
