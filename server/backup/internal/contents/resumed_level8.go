package contents

import (
	"time"

	"flotilla/internal/format/stage"
	"flotilla/server/backup/internal/records"
)

// Below upgrade level 9, a keyspace that lost its name can be resumed, and its writes are then
// uploaded under that former name. Finalizing makes it a live keyspace under its temporary name
// (catalog.Group.WasResumed), where it gets a new base. So its group has two histories, and the
// first ends although the group continues.

// LaterName returns the name under which the group of a history continued, or "". The catalog knows
// that while the keyspace is live, and the inventory after an audit.
func (a *Account) LaterName(id records.HistoryID) string {
	if a.Newest.View != nil {
		if g, _ := a.Newest.FindGroup(id.Group); g.WasResumed() && g.Name != id.Name {
			return g.Name
		}
	}
	for _, suffix := range []string{stage.ReplacedSuffix(id.Group), stage.DeletedSuffix(id.Group)} {
		later := records.HistoryID{Name: stage.WithSuffix(id.Name, suffix), Group: id.Group}
		if later != id && len(a.Recorded.Entries[later]) > 0 {
			return later.Name
		}
	}
	return ""
}

// CompleteUntil is Watermarks.completeUntil for any chain. A watermark belongs to a group, so it
// says nothing of a history after which the group continued.
func (a *Account) CompleteUntil(c Chain) (time.Time, error) {
	id := records.HistoryID{Name: c.Base.Name, Group: c.Base.Group}
	if a.LaterName(id) == "" {
		return a.Marks.completeUntil(c)
	}
	own := Watermarks{id.Group: {Group: id.Group, To: a.Recorded.End(id)}}
	return own.completeUntil(c)
}
