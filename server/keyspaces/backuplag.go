package keyspaces

import (
	"context"
	"fmt"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

// BackupLag says whether the continuous backup has all changes of a keyspace. It is zero if the
// cluster has no backup.
type BackupLag struct {
	// Lacks describes the changes that a replica has and the backup lacks, or is "".
	Lacks string
	// Confirmed says that the answer is that of the keyspace's leader, which has a quorum.
	// Otherwise the backup may lack more.
	Confirmed bool
	// Electing says that no leader has answered, although a majority of the voters is in service.
	// NoQuorum says that such a majority may exist, but has not answered. Unseen says that no
	// replica in service has answered.
	Electing, NoQuorum, Unseen bool
	// Failing says that the uploads fail, so the backup will not catch up soon.
	Failing bool
}

// backupLag lets the backup upload what it lacks of group id, if that is quick, and returns what
// remains.
func (lc *Lifecycle) backupLag(ctx context.Context, id wire.GroupID) BackupLag {
	shipper := lc.node.shipper.Load()
	if shipper == nil || lc.admin.View().NameOf(id) == "" {
		return BackupLag{}
	}
	return (*shipper).BackupLag(ctx, id)
}

// mayLack reports whether the backup lacks changes, or too few replicas have answered to tell.
func (lag BackupLag) mayLack() bool {
	return lag.Lacks != "" || lag.Electing || lag.NoQuorum || lag.Unseen
}

// describe says what the backup lacks, as the rest of a sentence whose subject is the backup.
func (lag BackupLag) describe() string {
	if lag.Lacks == "" {
		return "may lack the last changes"
	}
	return "lacks " + lag.Lacks
}

// warnOfLoss says what the backup lacks of the keyspace name, which has been deleted without
// waiting. It returns "" if the backup is not known to lack anything.
func (lag BackupLag) warnOfLoss(name string) string {
	if lag.Lacks == "" {
		return ""
	}
	return fmt.Sprintf("the backup of %s %s: they may be lost for good", name, lag.describe())
}

// warnOfWait says that the deletion of g waits for the backup.
func (lag BackupLag) warnOfWait(g *catalog.Group) string {
	return fmt.Sprintf(
		"the backup of %s %s, so the nodes keep the keyspace, suspended, as %s until they are uploaded",
		g.FormerName, lag.describe(), g.Name,
	)
}
