package steward

import (
	"fmt"
	"time"

	"flotilla/catalog"
	"flotilla/internal/admin/tenant/settings"
)

// A group with a replication of 1 or 2 has no majority without any one of its disks. If it kept a
// node waiting for good, all other groups would stay one replica short. So such a fragile group
// holds a node up only for replace-after (internal/host/DESIGN.md#empty-directories), the time to
// mount a forgotten volume.

// replacementCommand returns the command that gives up the directory c.Old, or the reason why the
// node must wait. check returns an error if some group of a catalog needs that directory.
func (s *Steward) replacementCommand(
	v *catalog.View,
	c catalog.AdmitNode,
	check func(*catalog.View) error,
) (catalog.Change, error) {
	needed := check(v)
	if needed == nil {
		return catalog.ReplaceNode{AdmitNode: c}, nil
	}
	if !v.WaitEnds(c.ID) || check(v.WithoutFragile()) != nil {
		return nil, needed
	}
	if time.Since(s.noteHeldByFragile(c)) < v.ReplaceAfter() {
		return nil, fmt.Errorf("%w; with a replication below 3, that directory is given up after %s (replace-after)",
			needed, settings.Cluster.Find("replace-after").Show(v, new(catalog.Group)))
	}
	return catalog.ReplaceNodeLate{AdmitNode: c}, nil
}

// noteHeldByFragile lists the node of c as waiting for fragile groups alone, and returns when this
// member first found it so.
func (s *Steward) noteHeldByFragile(c catalog.AdmitNode) (since time.Time) {
	s.forgetOutdatedRequests()
	s.noteWaiting(c)
	s.waiting.mu.Lock()
	defer s.waiting.mu.Unlock()
	r, listed := s.waiting.nodes[c.ID]
	if !listed {
		return time.Now() // The node has connected meanwhile.
	}
	if r.heldSince.IsZero() {
		r.heldSince = time.Now()
		s.waiting.nodes[c.ID] = r
	}
	return r.heldSince
}
