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
	// that target already jumps by lostRevisions instead. Package revisions, which computes the
	// target, uses the same number.
	lostRevisions = 1_000_000_000
	// lostAuthChanges is more than the lost replicas can have added to the Auth revision.
	lostAuthChanges = 1_000_000
)

// recover carries out mvccwire.OpRecover, which a group applies when it goes on after losing its
// quorum. The lost replicas may have acknowledged writes that the survivors lack. If new writes got
// the same revisions, clients could mistake them for the lost ones. So recover jumps past all
// revisions that clients may have seen, and likewise past all Auth revisions, which count the
// changes of users and roles.
//
// Nothing that refuses other writes, such as an alarm or the quota, refuses this command, because
// the group goes on in any case. The size of the jump is decided here, because it depends on the
// state at the end of the surviving log, which the proposer cannot know.
func (d *draft) recover(message []byte) error {
	n, err := parseNumbers(message)
	if err != nil {
		return err
	}

	crashpoint.Here(crashpoint.RescueBumped)

	// End all logins: those from before EnabledAt do not count. A token names the Auth revision of
	// its login. Without the jump, a token from the lost history would become valid again once that
	// revision is reached, for whoever has the user's name by then.
	if d.Auth.Revision != 0 {
		d.Auth.Revision += lostAuthChanges
		d.Auth.EnabledAt = d.Auth.Revision
	}

	// A keyspace that follows a source does not jump. Its revisions are the source's, and it copies
	// the lost ones again. But if it was in the middle of taking over from the source, InPlace
	// stops the link. The parts of a revision that has only partly arrived are then dropped.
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
	// d.obsolete counts the bytes of all history, and d.reclaimed the share of them that
	// compactions have freed. All history is compacted, so none of it counts towards the size.
	d.reclaimed = d.obsolete
	return nil
}
