package mvcc

import (
	"flotilla/internal/format/ownfield"
	"flotilla/internal/testutil/crashpoint"
	"flotilla/mvcc/mvccwire"
)

// These decide what mvccwire.OpRecover does, so they are part of the format.
const (
	// lostRevisions is more than the lost replicas can have added to a revision that is ahead of
	// the clock. Package revisions has the same margin.
	lostRevisions = 1_000_000_000
	// lostAuthChanges is more than they can have added to the Auth revision.
	lostAuthChanges = 1_000_000
)

// recover carries out mvccwire.OpRecover. No alarm, quota, retirement or link refuses it, because
// the group goes on in any case. It decides by the state at the end of the surviving log, which its
// proposer cannot know.
func (d *draft) recover(message []byte) error {
	n, err := parseNumbers(message)
	if err != nil {
		return err
	}

	crashpoint.Here(crashpoint.RescueBumped)
	// A token names the Auth revision of its login. One from the lost history would count again
	// once that revision is reached, for whoever has the user's name by then.
	if d.Auth.Revision != 0 {
		d.Auth.Revision += lostAuthChanges
		d.Auth.EnabledAt = d.Auth.Revision
	}

	// its revisions are those of the source, which it copies again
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
	d.reclaimed = d.obsolete
	return nil
}
