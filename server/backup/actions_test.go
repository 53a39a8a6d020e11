package backup_test

import (
	"context"
	"errors"
	"path/filepath"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/ship"
)

func (c *cluster) audit() { check(c.t, c.nodes[1].Auditor.Audit(c.t.Context(), c.openTarget())) }

func (c *cluster) openTarget() *local.Target {
	to, err := c.nodes[1].Open(c.nodes[1].Host.View().Backup())
	check(c.t, err)
	c.t.Cleanup(to.Close)
	return to
}

// auditNow has node 1 audit, and returns the findings that follow.
func (c *cluster) auditNow() []string {
	c.t.Helper()
	s := c.nodes[1]
	check(c.t, s.Gate.RunWork(local.WorkAuditing, s.Host.View().Backup(), s.Auditor.Audit))
	return c.findings()
}

func (c *cluster) moveBackup() {
	c.t.Helper()
	c.source.URL = filepath.Join(c.Dir, "elsewhere")
	c.configure(catalog.Backup{})
}

// lead has one node lead a group.
func (c *cluster) lead(g flotilla.GroupID, node flotilla.NodeID) {
	c.t.Helper()
	c.retry(func(ctx context.Context, s *ship.Shipper) error {
		if r, _ := c.nodes[node].Host.Replica(g); r.Leader != node {
			return errors.Join(s.Host.Admin().TransferLeader(ctx, g, node), errors.New("another node leads"))
		}
		return nil
	})
}

// writeAndExpect writes to keyspace "a" once all nodes serve, and checks that the backup has that a
// round later.
func (c *cluster) writeAndExpect(g flotilla.GroupID, value string) recordedState {
	c.t.Helper()
	for _, s := range c.nodes {
		<-s.Host.Ready()
	}
	m := c.apply(g, put("k", value, 0))
	c.wait(contents.ShipInterval)
	c.expect("a", contents.Moment{}, m)
	return m
}

// retainAt has the node s apply the retention to a folder as if the time were now.
func (c *cluster) retainAt(s *ship.Shipper, to *local.Target, now ship.RetentionTime) (next time.Time, _ error) {
	pass := ship.RetentionPass{Target: to, View: s.Host.View, Now: now, ReportDamage: s.Audits.ReportDamage}
	return ship.ApplyRetention(c.t.Context(), pass)
}
