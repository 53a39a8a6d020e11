package mvcc

import (
	"flotilla/internal/format/ownfield"
	"flotilla/internal/testutil/crashpoint"
	"flotilla/mvcc/mvccwire"
)

// These decide what mvccwire.OpRecover does, so they are part of the format.
const (
	// lostRevisions is more revisions than the lost replicas can have added. Normally the revision
	// jumps to a target that the proposer has derived from the clock. A keyspace that is beyond
	// that target already jumps by lostRevisions instead. Package revisions has the same margin.
	lostRevisions = 1_000_000_000
	// lostAuthChanges is more than the lost replicas can have added to the Auth revision.
	lostAuthChanges = 1_000_000
)

// recover carries out mvccwire.OpRecover, which a group applies when it goes on after losing its
// quorum. The lost replicas may have acknowledged writes that the survivors lack. So recover jumps
// past all revisions and Auth revisions that clients may have seen.
//
// No alarm, quota, retirement or link refuses the command, because the group goes on in any case.
// The size of the jump depends on the state at the end of the surviving log, which the proposer
// cannot know.
func (d *draft) recover(message []byte) error {
	n, err := parseNumbers(message)
	if err != nil {
		return err
	}

	crashpoint.Here(crashpoint.RescueBumped)

	// End all logins. A token names the Auth revision of its login, so one from the lost history
	// would become valid again once that revision is reached, for whoever has the user's name
	// by then.
	if d.Auth.Revision != 0 {
		d.Auth.Revision += lostAuthChanges
		d.Auth.EnabledAt = d.Auth.Revision
	}

	// A keyspace that follows a source does not jump. Its revisions are the source's, and it copies
	// the lost ones again.
	if l := d.currentLink(); l.Follows() {
		d.setLink(l.InPlace(n[ownfield.RecoverTime]))
		if !d.link.Replays() {
			d.dropParts()
		}
		return nil
	}

	if target := n[ownfield.RecoverRevision]; target > d.Revision {
		return d.bump(target - d.Revision)
	}
	return d.bump(lostRevisions)
}

// bump raises the revision by n, and compacts there.
func (d *draft) bump(n int64) error {
	if d.Bump(n) != nil {
		return mvccwire.ErrMalformed
	}
	// All history is compacted, so none of it counts towards the size.
	d.reclaimed = d.obsolete
	return nil
}
