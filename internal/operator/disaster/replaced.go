package disaster

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"flotilla/internal/admin/ops"
)

// A restore can replace a keyspace whose majority is cut off. If the restoring side is then lost,
// the old keyspace has the name again. It has kept its quorum, and may have taken writes, so it
// stays (server/backup/DESIGN.md#timelines-after-a-recovery). But clients have seen the higher
// revisions of its successor, and their watches would wait for those in silence. So the recovery
// raises the keyspace's revision.
//
// Only the backup can tell of such a successor. To raise every keyspace on suspicion would cost
// the history and the logins of all tenants that the loss has not touched.

// keptButReplaced returns the lost successors of the keyspaces that have kept their quorum. Any
// other keyspace gets a higher revision when it comes back.
func (r *run) keptButReplaced() (successors []ops.BackupCopy) {
	if r.request.Backup == nil {
		return nil
	}
	for _, k := range r.request.Backup.LostKeyspaces() {
		lostQuorum := slices.ContainsFunc(r.Groups, func(g ops.GroupRecovery) bool { return g.Keyspace == k.Name })
		if !k.Only && !lostQuorum {
			successors = append(successors, k)
		}
	}
	return successors
}

// announceRaises tells the operator what raiseRevisions does.
func (r *run) announceRaises() {
	for _, k := range r.keptButReplaced() {
		r.note(fmt.Sprintf("keyspace %s has kept its quorum, but its clients may have seen revision %d of a lost "+
			"successor: unless it is beyond that revision or follows a source, it continues at a higher revision without "+
			"its history, and its clients list again, and log in again", k.Name, k.Revision))
	}
}

// raiseRevisions takes each keyspace that has kept its quorum past the revisions of its lost
// successor. Where that is impossible, it warns. It returns the failures that a repetition may
// mend.
func (r *run) raiseRevisions(ctx context.Context) (failures error) {
	r.announceRaises()
	for _, k := range r.keptButReplaced() {
		lost := ops.LostSuccessor{Keyspace: k.Name, Group: k.Group, Revision: k.Revision}
		reply, err := call(ctx, r, ops.RaiseRevision, lost)
		switch {
		case err != nil:
			failures = errors.Join(failures, fmt.Errorf("keyspace %s: %w", k.Name, err))
		case reply.StillBelow:
			r.note(fmt.Sprintf("restart the clients of keyspace %s, which cannot be raised above revision %d: "+
				"that has more than 14 digits", k.Name, k.Revision))
		}
	}
	return failures
}
