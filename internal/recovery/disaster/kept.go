package disaster

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"flotilla/internal/admin/ops"
	"flotilla/raft/wire"
)

// The backup may have a keyspace's successor, which got the name through a change that the catalog
// has lost. The recovery restores that successor. But its data says nothing about the old group,
// which may have acknowledged writes during a partition. So the restore only sets the old group
// aside. That group is then compared with its own copy in the backup, as any other is (ADR 0051).

// SetsAside reports whether the plan g gives a keyspace's name to another group's data from the
// backup, while a replica of the keyspace survives.
func SetsAside(g *ops.GroupRecovery) bool {
	isOtherGroup := g.Keyspace != "" && g.Backup.Group != g.Group
	return g.From == ops.FromBackup && isOtherGroup && len(g.Survivors) > 0
}

// recoverSetAside deals with the groups that this run's restores have set aside, as a second
// command would do. It deletes those of which the backup has more than the survivors, and gives
// the others a quorum, so that the operator can read them. It adds those that stay to r.Groups,
// under their new names.
func (r *run) recoverSetAside(ctx context.Context) error {
	setAside := map[wire.GroupID]bool{}
	for i := range r.Groups {
		g := &r.Groups[i]
		if g.Done && SetsAside(g) {
			setAside[g.Group] = true
		}
	}
	if len(setAside) == 0 {
		return nil
	}

	again := &run{cluster: r.cluster, request: r.request, lostRequest: r.lostRequest}
	err := again.planGroups(ctx)
	// The operator has agreed to nothing else in the new plan, and has seen its notes.
	again.Groups = slices.DeleteFunc(again.Groups, func(g ops.GroupRecovery) bool { return !setAside[g.Group] })
	again.Notes = nil
	err = cmp.Or(err, again.checkReadable())
	if err != nil {
		return fmt.Errorf("the replaced keyspaces are kept, but have no quorum yet: %w", err)
	}

	again.recoverGroups(ctx)
	again.repeatInterrupted(ctx)
	isDeleted := func(g ops.GroupRecovery) bool { return g.Done && g.From == ops.FromBackup }
	r.Groups = append(r.Groups, slices.DeleteFunc(again.Groups, isDeleted)...)
	r.note(again.Notes...)
	return nil
}
