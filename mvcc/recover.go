package mvcc

import (
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/format/ownfield"
	"flotilla/internal/sys/crashpoint"
)

// These constants decide the effect of the command mvccwire.OpRecover. Every replica must compute
// the same result from it, so they must not change between versions.
const (
	// lostRevisions is more revisions than the lost replicas can have added. Normally the revision
	// jumps to a target that the proposer of the command has derived from the clock. If the
	// keyspace has reached that target already, it jumps by lostRevisions instead. Package
	// revisions, which computes the target, uses the same number.
	lostRevisions = 1_000_000_000
	// lostAuthChanges is more than the lost replicas can have added to the Auth revision.
	lostAuthChanges = 1_000_000
)

// recover applies the command mvccwire.OpRecover to d, the keyspace's state while commands are
// being applied. A group commits this command when its surviving replicas go on after the loss of
// its quorum.
//
// The lost replicas may have acknowledged writes that the survivors lack. If new writes got the
// same revisions, clients could mistake them for the lost ones. So recover raises the revision past
// all that clients may have seen. It likewise raises the Auth revision, which counts the changes of
// users and roles.
//
// An alarm or a full quota does not refuse this command, because the group goes on in any case. The
// size of the jump is decided here, because it depends on the state at the end of the surviving
// log, which the proposer cannot know.
func (d *draft) recover(message []byte) error {
	// n holds the command's integer fields, indexed by their field numbers.
	n, err := parseNumbers(message)
	if err != nil {
		return err
	}

	// Tests can crash the process here.
	crashpoint.Here(crashpoint.RescueBumped)

	// End all logins. A token names the Auth revision at its login, and is invalid if that is below
	// EnabledAt. Without the jump, a token from the lost history would become valid again once its
	// revision is reached, for whoever has the user's name by then. An Auth revision of 0 means
	// that users and roles were never used.
	if d.Auth.Revision != 0 {
		d.Auth.Revision += lostAuthChanges
		d.Auth.EnabledAt = d.Auth.Revision
	}

	// A keyspace that follows a source does not jump. Its revisions are the source's, and it copies
	// the lost ones again.
	//
	// But if it was in the middle of taking over from the source, the lost replicas may have
	// completed the takeover and accepted writes. InPlace, which returns the link as it is after a
	// recovery, then marks it as diverged, and the keyspace no longer replays the source's changes.
	// A large revision arrives from the source in several parts. The rest of such a revision will
	// now never come, so the parts received so far are dropped.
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

// bump raises the revision by n, and compacts the history up to the new revision.
func (d *draft) bump(n int64) error {
	if d.Bump(n) != nil {
		return mvccwire.ErrMalformed
	}
	// d.obsolete counts the bytes of all history, and d.reclaimed the share of them that
	// compactions have freed. All history is compacted, so none of it counts towards the size.
	d.reclaimed = d.obsolete
	return nil
}
