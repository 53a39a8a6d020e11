package tenantpast

import (
	"context"
	"time"

	"flotilla/client/protocol"
	"flotilla/internal/admin/status/serving"
	"flotilla/internal/operator/backupcheck"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
	"flotilla/server/backup"
)

// Shipping is what the cluster has reported about the live keyspace. The zero value means that it
// has reported nothing.
type Shipping struct {
	// status is the most recent one.
	status protocol.KeyspaceStatus
	// revision is the one that a leader reported when it was asked at the time at. Both are zero if
	// no leader has answered.
	revision int64
	at       time.Time
}

// AwaitShipping asks for the live keyspace's revision, and waits a limited time for the backup to
// reach it. It does not wait if the backup seems to be past m already.
func (r *Reader) AwaitShipping(ctx context.Context, m backup.Moment) (s Shipping) {
	if !r.IsPresentTimeline || r.Live.Group == 0 {
		return s
	}
	for began := time.Now(); ; {
		asked := time.Now()
		s.status = r.Cluster.Running(ctx, r.Name)[r.Live.Group]
		if s.at.IsZero() && serving.HasLeader(s.status.State) && s.status.Measured {
			s.revision, s.at = s.status.Revision, asked
		}
		if !s.isWorthWaiting(m) || time.Since(began) > backupcheck.ShippingTimeout || syncutil.Sleep(ctx, 200*time.Millisecond) != nil {
			return s
		}
	}
}

// isWorthWaiting reports whether uploads that m may need are expected to arrive.
func (s Shipping) isWorthWaiting(m backup.Moment) bool {
	switch b := s.status.Backup; {
	case b == nil:
		return backupcheck.WillShip(s.status, time.Now())
	case b.Error != "" || (m.Revision != 0 && b.Revision >= m.Revision):
		return false
	case !m.Time.IsZero() && b.Shipped.After(m.Time.Add(backupcheck.ShippingTimeout)):
		return false
	default:
		return b.Revision < s.revision
	}
}

// isAllIn reports whether a backup that ends at this revision of group contains every write that
// the live keyspace had accepted by s.at.
func (s Shipping) isAllIn(group wire.GroupID, revision int64) bool {
	return group == s.status.Group && !s.at.IsZero() && revision >= s.revision
}

// complete returns the time up to which the backup of group, which ends at revision, contains every
// change. recorded is that time as the backup itself shows it.
//
// Only the revision proves a later time. The lag that a leader reports does not: it counts from the
// backup's last start, so it hides the changes that were made while the backup was stopped.
func (s Shipping) complete(group wire.GroupID, revision int64, recorded time.Time) (time.Time, error) {
	if group != s.status.Group {
		return recorded, nil
	}
	if err := backupcheck.MissingObjects(s.status, revision); err != nil {
		return recorded, &LostObjectsError{err}
	}
	if s.isAllIn(group, revision) && s.at.After(recorded) {
		return s.at, nil
	}
	return recorded, nil
}
