package backup

import (
	"context"
	"errors"
	"path/filepath"
	"time"

	"flotilla"
	"flotilla/catalog"
)

func (c *cluster) audit() { check(c.t, c.nodes[1].auditor.audit(c.t.Context(), c.openTarget())) }

func (c *cluster) openTarget() *target {
	to, err := c.nodes[1].open(c.nodes[1].host.View().Backup())
	check(c.t, err)
	c.t.Cleanup(to.close)
	return to
}

// auditNow has node 1 audit, and returns the findings that follow.
func (c *cluster) auditNow() []string {
	c.t.Helper()
	s := c.nodes[1]
	check(c.t, s.gate.runWork(workAuditing, s.host.View().Backup(), s.auditor.audit))
	return c.findings()
}

func (c *cluster) moveBackup() {
	c.t.Helper()
	c.source.URL = filepath.Join(c.dir, "elsewhere")
	c.configure(catalog.Backup{})
}

// lead has one node lead a group.
func (c *cluster) lead(g flotilla.GroupID, node flotilla.NodeID) {
	c.t.Helper()
	c.retry(func(ctx context.Context, s *Shipper) error {
		if r, _ := c.nodes[node].host.Replica(g); r.Leader != node {
			return errors.Join(s.host.Admin().TransferLeader(ctx, g, node), errors.New("another node leads"))
		}
		return nil
	})
}

// writeAndExpect writes to keyspace "a" once all nodes serve, and checks that the backup has that a
// round later.
func (c *cluster) writeAndExpect(g flotilla.GroupID, value string) recordedState {
	c.t.Helper()
	for _, s := range c.nodes {
		<-s.host.Ready()
	}
	m := c.apply(g, put("k", value, 0))
	c.wait(shipInterval)
	c.expect("a", Moment{}, m)
	return m
}

// retainAt has the node s apply the retention to a folder as if the time were now.
func (c *cluster) retainAt(s *Shipper, to *target, now retentionTime) (next time.Time, _ error) {
	pass := retentionPass{target: to, view: s.host.View, now: now, reportDamage: s.audits.reportDamage}
	return applyRetention(c.t.Context(), pass)
}
