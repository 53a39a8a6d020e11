package backupcheck

import (
	"context"
	"fmt"
	"time"

	"flotilla/client/protocol"
	"flotilla/internal/admin/status/serving"
	"flotilla/internal/util/syncutil"
	"flotilla/server/backup"
)

const (
	// ShippingTimeout is how long a command waits for a keyspace's leader to ship its latest
	// changes. The leader ships in rounds, and one round is usually enough.
	ShippingTimeout = 12 * time.Second
	// SurveyAge is the assumed age of a survey, the status that is collected from all nodes. A
	// keyspace's unshipped changes are that much older than the survey says.
	SurveyAge = time.Second

	shippingPoll = 500 * time.Millisecond
)

// AwaitShipping waits, for at most ShippingTimeout, until the backup contains the changes that were
// made before the time at. An empty name means all keyspaces. It returns the last status it read.
func (c Cluster) AwaitShipping(ctx context.Context, name string, at time.Time) Running {
	for began := time.Now(); ; {
		running, pending := c.Running(ctx, name), false
		for _, k := range running {
			pending = pending || ((name == "" || k.Name == name) && WillShip(k, at))
		}
		if !pending || time.Since(began) > ShippingTimeout || syncutil.Sleep(ctx, shippingPoll) != nil {
			return running
		}
	}
}

// WillShip reports whether changes that k made before the time at are not in the backup yet, and
// are expected to arrive.
func WillShip(k protocol.KeyspaceStatus, at time.Time) bool {
	if k.Backup != nil {
		return LagsBehind(k.Backup, at.Add(SurveyAge)) && k.Backup.Error == ""
	}
	// The keyspace reports no backup. Its leader may not have heard of the backup yet, which is
	// worth waiting for if the group is healthy. But a keyspace with a temporary name is not waited
	// for: a restore has replaced it, or is still filling it.
	return HasHealthyGroup(k) && !serving.IsSetAside(k)
}

// LagsBehind reports whether changes from before the time at are missing from a keyspace's backup.
// b.BehindSeconds is the age of the oldest change that is not shipped. If it is 10, for example,
// the result is true for any time within the last 10 seconds.
func LagsBehind(b *protocol.KeyspaceBackup, at time.Time) bool {
	return b != nil && b.BehindSeconds > 0 && b.BehindSeconds >= time.Since(at).Seconds()
}

// MissingObjects returns an error if the cluster reports that it has shipped k beyond reached, the
// last revision that was found in the backup. The newest objects have then been lost.
func MissingObjects(k protocol.KeyspaceStatus, reached int64) error {
	if k.Backup == nil || k.Backup.Revision <= reached {
		return nil
	}
	return fmt.Errorf("%w: the cluster has backed up keyspace %s up to revision %d, but the objects after revision %d are missing",
		backup.ErrNoMoment, k.Name, k.Backup.Revision, reached)
}

// HasHealthyGroup reports whether k's group has a leader, all its voters, and no lagging replica.
func HasHealthyGroup(k protocol.KeyspaceStatus) bool {
	return serving.HasLeader(k.State) && k.State != protocol.GroupShort && k.State != protocol.GroupLagging
}
