package serving

import (
	"fmt"
	"time"

	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/internal/format/stage"
	"flotilla/internal/util/phrase"
)

// NoteStage gives k the stage of g, its row in the catalog. A row with another name is out of date,
// or k is, so the stage is then left unknown.
func NoteStage(k *protocol.KeyspaceStatus, g *catalog.Group) {
	k.Stage, k.FormerName, k.Expires = "", "", time.Time{}
	if g.Name != k.Name {
		return
	}
	at := g.Stage()
	k.Stage = at.String()
	if at.HasLostName() {
		k.FormerName = g.FormerName
	}
	if at == stage.Replaced || at == stage.Building {
		k.Expires = time.Unix(g.Until, 0).UTC()
	}
}

// StageOf returns the stage of k, and the name under which the backup has it. If no node has said
// the stage, it goes by the name. A tenant's name may look like that of a successor, as
// "db-restoring-backup" does, but a successor is also suspended.
func StageOf(k protocol.KeyspaceStatus) (_ stage.Stage, ownName string) {
	at, ownName := stage.Parse(k.Stage), k.FormerName
	if at == stage.None {
		at, ownName = stage.Guess(k.Name, k.Group)
		if at == stage.Building && k.State != protocol.GroupSuspended {
			at = stage.Live
		}
	}
	if !at.HasLostName() {
		ownName = k.Name
	}
	return at, ownName
}

// IsSetAside reports whether k is no tenant's, because it has lost its name or has yet to get it.
func IsSetAside(k protocol.KeyspaceStatus) bool {
	at, _ := StageOf(k)
	return at.IsSetAside()
}

// DescribeStage returns the stage of k and what ends it, or "" if no node has said the stage.
func DescribeStage(k protocol.KeyspaceStatus) string {
	switch at := stage.Parse(k.Stage); at {
	case stage.Building, stage.Replaced:
		return fmt.Sprintf("%v, deleted after %s", at, k.Expires.Local().Format("2006-01-02 15:04"))
	case stage.Abandoned, stage.Kept, stage.Resumed:
		return fmt.Sprintf("%v, stays until you delete it", at)
	case stage.Deleting:
		return "deleting, gone once the backup has it"
	}
	return k.Stage
}

// OfStage returns what keeps clients out of k if it is set aside and suspended, and otherwise None.
// That takes the place of Suspended, whose advice would undo what an operator has decided.
func OfStage(k protocol.KeyspaceStatus) Obstacle {
	const look = "`flotilla keyspace copy {keyspace} NEW` makes a keyspace that serves its keys"
	o := Obstacle{Reason: Suspended.Reason}
	switch stage.Parse(k.Stage) {
	case stage.Building:
		o.Text = "is being built by a restore, and gets its real name when that ends"
		o.Next = phrase.Next("wait", "let the restore end; if it has failed, repeat it, and this keyspace expires")
	case stage.Abandoned:
		o.Text = "was built by a restore whose end a recovery may have lost, so it may have acknowledged writes"
		o.Next = phrase.Next("copy_and_look", look)
	case stage.Replaced:
		o.Text = "was replaced by a restore or a new copy, and takes no writes; " +
			"it stays beyond its time while the backup lacks it, or `flotilla status` shows replaced_kept for it"
		o.Next = phrase.Next("copy_and_look", look+", and `flotilla keyspace set-aside {keyspace}` ends its expiry")
	case stage.Kept:
		o.Text = "is kept after it has lost its name, and takes no writes"
		o.Next = phrase.Next("copy_and_look", look)
	case stage.Deleting:
		o.Text = "is deleted, and stays on the nodes until its quorum has confirmed that, and any backup has its last writes"
		o.Next = phrase.Next("see_status", "nothing, unless `flotilla status` says that the backup fails or the quorum is lost; "+
			"if the deletion was a mistake, "+look)
	default:
		return None
	}
	return o
}
