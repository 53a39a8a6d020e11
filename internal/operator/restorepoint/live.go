package restorepoint

import (
	"fmt"

	"flotilla/client/protocol"
	"flotilla/internal/operator/backupcheck"
	"flotilla/server/backup"
)

// RecoverHint names the command that recovers a keyspace from a surviving replica.
const RecoverHint = "run 'flotilla cluster recover' with the nodes that are gone"

// compareWithLive refuses a state that the operator probably does not mean, and warns of writes of
// the live keyspace that were never shipped.
func (c *chooser) compareWithLive(p *Point) error {
	state := p.State
	// A state of another group belongs to an earlier keyspace of the name. The exception is the
	// group of c.Newest, which may be a later keyspace that the cluster has lost.
	if c.live.Group != 0 && state.Group != c.live.Group && state.Group != c.Newest.Group {
		if c.needsLiveKeyspace() {
			return &NoBaseError{Name: c.Name}
		}
		p.Notes = append(p.Notes, fmt.Sprintf("that time is before %s was last restored or re-created: it was group %d then",
			c.Name, state.Group))
	}
	if !state.Latest || state.Group != c.live.Group || c.Moment.Revision != 0 {
		return nil
	}

	// The state is the last one that the backup holds of the live keyspace.
	if err := backupcheck.MissingObjects(c.live, state.Revision); err != nil {
		return &LostEndError{Err: err, Revision: state.Revision}
	}
	p.Notes = append(p.Notes, survivorNotes(c.live, c.Moment, state.Revision)...)
	if backupcheck.LagsBehind(c.live.Backup, c.neededUpTo) {
		p.Notes = append(p.Notes,
			fmt.Sprintf("the backup is %.0f s behind, and ends before that time", c.live.Backup.BehindSeconds))
	}
	return nil
}

// needsLiveKeyspace reports whether the request is for a time at which the live keyspace already
// existed. A state of an earlier keyspace was then found only because the live one is not in the
// backup. That is so for the latest state, and for a time after the first change of a keyspace that
// has shipped nothing.
func (c *chooser) needsLiveKeyspace() bool {
	at, shipping := c.Moment.Time, c.live.Backup
	return c.wantsLatest() || (!at.IsZero() && backupcheck.LagsBehind(shipping, at) && shipping.Shipped.IsZero())
}

// survivorNotes returns a warning if a recovery would lose fewer writes than this restore. That is
// so if the latest state is restored while the keyspace has no leader, and a surviving replica is
// ahead of backupRevision. The replica's node could not upload those writes.
func survivorNotes(live protocol.KeyspaceStatus, m backup.Moment, backupRevision int64) []string {
	if m != (backup.Moment{}) || live.State != protocol.GroupLeaderless || live.Revision <= backupRevision {
		return nil
	}
	return []string{fmt.Sprintf(
		"the backup ends at revision %d, but a surviving replica has revision %d; to lose less, %s instead "+
			"(once this restore is done, that replica is in %s-replaced-%d)",
		backupRevision, live.Revision, RecoverHint, live.Name, live.Group)}
}

// noteGaps warns if writes that came after the state may be missing from the backup.
func (c *chooser) noteGaps(p *Point) {
	state := p.State
	if state.Successor != 0 {
		p.Notes = append(p.Notes,
			fmt.Sprintf("%s was restored or re-created after this state, and the backup has nothing of that group %d",
				c.Name, state.Successor))
	}
	if state.Absence != nil {
		p.addGap(state.Absence.Describe(c.Name))
	}

	// The backup is known to be complete only up to state.Complete. Warn about a later time, unless
	// the live keyspace is healthy and has itself reported how far it is shipped.
	isConfirmed := state.Group == c.live.Group && c.live.Backup != nil && backupcheck.HasHealthyGroup(c.live)
	if state.Latest && c.Moment.Time.After(state.Complete) && !isConfirmed {
		p.Notes = append(p.Notes, fmt.Sprintf(
			"the backup of %s is known to be complete only up to %s: a write between then and the requested time would be missing",
			c.Name, state.Complete.Format(TimeLayout)))
	}
}
