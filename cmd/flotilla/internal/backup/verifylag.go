package backup

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"flotilla/client/protocol"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/internal/admin/status/serving"
	"flotilla/internal/format/stage"
	"flotilla/internal/util/phrase"
	"flotilla/raft/wire"
	"flotilla/server/backup"
)

// A backup that has stalled replays without a fault. So "backup verify" also says how far it is
// behind the running keyspaces, which only their leaders know.

// errOverdue is the fault of a backup that has lacked a keyspace's writes for too long.
var errOverdue = errors.New("the backup is overdue")

// lag says how far the backup is behind a running keyspace. It is zero if that is not known.
type lag struct {
	// Behind is the age in seconds of the oldest change that the backup lacks, or 0 for none.
	Behind          *float64 `json:"behind_seconds,omitempty"`
	RunningRevision int64    `json:"running_revision,omitzero"`
	Overdue         bool     `json:"overdue,omitzero"`
}

func lagOf(k protocol.KeyspaceStatus) lag {
	if k.Backup == nil || LagUnknown(k) {
		return lag{}
	}
	return lag{Behind: &k.Backup.BehindSeconds, RunningRevision: k.Revision, Overdue: backup.IsOverdue(k.Backup)}
}

// describe returns what follows the verdict on the keyspace's last span, or "".
func (l lag) describe() string {
	if l.Behind == nil || *l.Behind == 0 {
		return ""
	}
	age := max(time.Duration(*l.Behind)*time.Second, time.Second)
	return fmt.Sprintf("%v behind the running keyspace, which is at revision %d", age, l.RunningRevision)
}

// lagAfter returns the lag that belongs to the verdict v. Only the last span of a keyspace has one.
func (t *verifyTally) lagAfter(v backup.Verdict) lag {
	if k := t.running[v.Group]; k.Name == v.Name && !v.Gap {
		return lagOf(k)
	}
	return lag{}
}

// checkLags reports a fault for each running keyspace whose backup is overdue, and notes for which
// the lag is not known. An empty name means all keyspaces.
func (t *verifyTally) checkLags(name string) {
	if len(t.running) == 0 && !t.clusterHasAny {
		t.sh.PrintNotes([]string{"no cluster has reported how far this backup is behind, so it may lack later writes"})
		return
	}
	var ids []wire.GroupID
	for id, k := range t.running {
		if isDeletionOf(k, name) || isStoredAs(k, name) {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)

	var unknown []string
	for _, id := range ids {
		k := t.running[id]
		if isDeletionOf(k, name) && k.Revision > t.reached[id] {
			// A deletion waits only if the backup has failed to catch up, so any lag is too long.
			err := fmt.Errorf("%w: it ends at revision %d, and the deletion waits for revision %d",
				errOverdue, t.reached[id], k.Revision)
			t.report(backup.Verdict{Name: k.Name, Group: id, ToRevision: t.reached[id], Err: err})
		} else if l := lagOf(k); l.Behind == nil {
			unknown = append(unknown, k.Name)
		} else if l.Overdue || t.isStuck(k) {
			err := fmt.Errorf("%w: it ends at revision %d, %s", errOverdue, t.reached[id], l.describe())
			if k.Backup.Error != "" {
				err = fmt.Errorf("%w; %s", err, k.Backup.Error)
			}
			t.report(backup.Verdict{Name: k.Name, Group: id, ToRevision: t.reached[id], Err: err})
		}
	}
	if len(unknown) > 0 {
		t.sh.PrintNotes([]string{fmt.Sprintf(
			"no leader has said how far the backup of %s is behind, so it may lack later writes",
			phrase.Keyspaces(unknown).Short,
		)})
	}
}

// isStuck reports whether k's uploads fail, and its backup ends before the state that was hashed.
// Nothing then shows that the backup's last writes are k's own, and not those of a clone.
func (t *verifyTally) isStuck(k protocol.KeyspaceStatus) bool {
	return k.Backup.Error != "" && k.Backup.BehindSeconds > 0 && !slices.Contains(t.matched, k.Group)
}

// isDeletionOf reports whether k is a deleted keyspace that waits for the backup, and was called
// name. An empty name means any.
func isDeletionOf(k protocol.KeyspaceStatus, name string) bool {
	at, _ := serving.StageOf(k)
	return at == stage.Deleting && k.State == protocol.GroupSuspended && (name == "" || k.FormerName == name)
}

// isStoredAs reports whether the backup must have k under name, for as long as k exists. An empty
// name means any.
func isStoredAs(k protocol.KeyspaceStatus, name string) bool {
	at, ownName := serving.StageOf(k)
	// A kept keyspace that reports no backup is not shipped.
	isStored := at == stage.Live || (at == stage.Kept && k.Backup != nil)
	return isStored && (name == "" || name == ownName)
}

// overdueError returns the error with which the command ends if all that is stored is sound.
func overdueError(first error) error {
	return exit.Named(exit.Unhealthy, "backup_behind", first,
		"the backup's contents replay without a fault; 'flotilla status' says why the backup does not advance")
}
