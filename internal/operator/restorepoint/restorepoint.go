// Package restorepoint chooses the state in the continuous backup that a keyspace is restored to.
// Package keyspacerestore then sends that state to the cluster.
//
// The backup alone would often give an answer that the operator does not mean. The last writes may
// not be shipped yet, their objects may be lost, or the newest state may belong to an earlier
// keyspace of the same name. So [Choose] waits for pending uploads, and compares the state with the
// running cluster. It refuses a state that is known to be wrong, and warns about one that may be.
//
// The checks compare group ids. A keyspace gets a new group whenever it is restored or created
// again, so two groups under one name are two different keyspaces.
//
// # Files
//
//	restorepoint.go  the request, the choice of the timeline, and the steps
//	live.go          compares the state with the keyspace that has the name now
//	end.go           checks the last state of a replaced or deleted keyspace
//	refusals.go      the errors
//	users.go         finds the keyspace's last users
package restorepoint

import (
	"cmp"
	"context"
	"errors"
	"time"

	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/operator/backupcheck"
	"flotilla/internal/operator/keyspacerestore"
	"flotilla/raft/wire"
	"flotilla/server/backup"
)

// TimeLayout formats a time in the backup. It includes milliseconds, so that a printed time selects
// the same state when it is given to a restore.
const TimeLayout = "2006-01-02T15:04:05.000Z07:00"

// Backup is the part of *backup.Reader that the choice uses.
type Backup interface {
	keyspacerestore.Backup
	backupcheck.CatalogReader
	Timeline() string
	RestoreNamesake(ctx context.Context, name string, group wire.GroupID, m backup.Moment) (*backup.State, error)
	List(ctx context.Context, name string) ([]backup.Span, error)
	LastWritten(ctx context.Context, name string) (_ backup.Written, found bool, _ error)
	Moved(context.Context) (warning string, _ error)
}

// Request says which state the operator wants. Reopen and ShowListing must be set.
type Request struct {
	// Name is the keyspace's name in the backup.
	Name string
	// Group selects one of the keyspaces that were ever called Name. It may be 0.
	Group wire.GroupID
	// Moment is zero for the latest state.
	Moment backup.Moment
	// Source holds what the operator has specified about the backup. Without a location, a cluster
	// and a timeline, it means the cluster's own backup.
	Source backup.Source
	// Newest is the newest state that the cluster itself has found in the backup. The cluster looks
	// only if the keyspace has no quorum, or was lost in a recovery.
	Newest ops.BackupCopy

	// Reopen opens the timeline that the cluster writes to now. It is called if the cluster begins
	// a new timeline during the wait for uploads. The reader that was passed to Choose is not used
	// after that. ctx bounds only the requests to the cluster.
	Reopen func(ctx context.Context) (Backup, error)
	// ShowListing returns a context that reports the progress of reading a state, and a function to
	// call when the reading ends.
	ShowListing func(context.Context) (_ context.Context, end func())
}

// SourceToRead returns the backup to open for Choose.
func (q *Request) SourceToRead() backup.Source {
	source := q.Source
	if q.ReadsEarlierTimeline() {
		source.Timeline = q.Newest.Timeline
	}
	return source
}

// ReadsEarlierTimeline reports whether an earlier timeline is read although the operator has named
// none. A recovery starts a new timeline, and a keyspace that has been without a quorum ever since
// exists only in the earlier one.
func (q *Request) ReadsEarlierTimeline() bool { return q.Newest.Earlier && !q.namesBackup() }

func (q *Request) namesBackup() bool {
	return q.Source.URL != "" || q.Source.Cluster != "" || q.Source.Timeline != ""
}

func (q *Request) wantsLatest() bool { return q.Moment == backup.Moment{} }

// followsCluster reports whether the request is for the latest state of whichever timeline the
// cluster writes to.
func (q *Request) followsCluster() bool {
	return q.wantsLatest() && !q.namesBackup() && !q.ReadsEarlierTimeline()
}

// Point is the state to restore, with what the operator should know about it.
type Point struct {
	// State must be closed by the caller.
	State *backup.State
	// Source and Past are for the keyspacerestore.Request. Both read from the backup, so that must
	// stay open.
	Source keyspacerestore.Source
	Past   *keyspacerestore.Past
	// Notes are to be shown before the confirmation.
	Notes []string
	// Gaps are the notes that say that later writes may be at another location of the backup.
	Gaps []string
	// HeedsNewest is false if the cluster's warnings about later writes in the backup, which came
	// with Request.Newest, do not apply to this state.
	HeedsNewest bool

	// settles is set if restoring the state may bring back writes that the cluster is missing.
	settles *ops.MissingWritesRequest
}

// chooser is one call of Choose.
type chooser struct {
	Request
	cluster backupcheck.Cluster
	reader  Backup
	// readsOwn is set if the cluster writes to the timeline that is read, and has not lost the
	// keyspace.
	readsOwn bool
	// clusterShips is set if the running keyspace is shipped to the timeline that is read, or was
	// until it lost its quorum. The cluster then knows whether its latest changes have arrived.
	clusterShips bool
	// live is the status of the keyspace that has the name now. It is zero if there is none, or if
	// clusterShips is not set.
	live protocol.KeyspaceStatus
	// neededUpTo is the time up to which the changes should be in the backup.
	neededUpTo time.Time
}

// Choose reads the requested state, and checks that it is the one that the operator means. reader
// must have been opened from q.SourceToRead. Choose changes nothing.
//
// Its refusals are *ReadError, *EmptyError, *NoBaseError, *BehindError and *LostEndError.
func Choose(ctx context.Context, cluster backupcheck.Cluster, reader Backup, q Request) (*Point, error) {
	c := &chooser{Request: q, cluster: cluster, reader: reader}
	// A lost keyspace is not in the cluster's catalog, so the cluster knows nothing of its uploads.
	isLost := q.Newest.Only && q.Newest.Timeline == reader.Timeline()
	c.readsOwn = !isLost && cluster.IsOwnBackup(ctx, q.SourceToRead(), reader.Timeline())
	c.clusterShips = q.Group == 0 && !isLost && (c.readsOwn || q.ReadsEarlierTimeline())
	c.neededUpTo = cmp.Or(q.Moment.Time, time.Now())
	if c.clusterShips {
		if err := c.awaitShipping(ctx); err != nil {
			return nil, err
		}
	}

	state, err := c.readWholeState(ctx)
	if err != nil {
		return nil, err
	}
	point, err := c.examine(ctx, state)
	if err != nil {
		_ = state.Close() // It only removes temporary files.
		return nil, err
	}
	return point, nil
}

// awaitShipping waits a limited time for the changes that the request needs, and sets c.live.
func (c *chooser) awaitShipping(ctx context.Context) error {
	shipped := c.cluster.Running(ctx, c.Name).Named(c.Name).Backup
	if shipped != nil && c.Moment.Revision > 0 && c.Moment.Revision <= shipped.Revision {
		c.neededUpTo = time.Time{} // No change is older than this, so nothing is waited for.
	}
	c.live = c.cluster.AwaitShipping(ctx, c.Name, c.neededUpTo).Named(c.Name)
	if !c.followsCluster() {
		return nil
	}

	// If the cluster has begun a new timeline meanwhile, the awaited changes have gone there. The
	// settings do not name the first timeline. If they cannot be read, keep the open one.
	request, cancel := context.WithTimeout(ctx, c.cluster.Timeout)
	defer cancel()
	settings, err := c.cluster.Client.BackupSettings(request)
	if err != nil || settings.Timeline == "" || settings.Timeline == c.reader.Timeline() {
		return nil
	}
	c.reader, err = c.Reopen(request)
	if err != nil {
		return err
	}
	c.live = c.cluster.AwaitShipping(ctx, c.Name, time.Now()).Named(c.Name)
	return nil
}

// examine refuses state, or returns it with its warnings.
func (c *chooser) examine(ctx context.Context, state *backup.State) (*Point, error) {
	if err := c.checkNotEmpty(ctx, state); err != nil {
		return nil, err
	}
	p := &Point{
		State:       state,
		Source:      keyspacerestore.FromBackup(c.reader, c.Name, state, c.clusterShips),
		Past:        c.past(),
		HeedsNewest: c.heedsNewest(state),
	}
	if err := c.compareWithLive(p); err != nil {
		return nil, err
	}
	c.noteGaps(p)
	if c.Source.URL != "" && state.Latest {
		// Ignore an error: an unreadable notice must not prevent the restore.
		if warning, _ := c.reader.Moved(ctx); warning != "" {
			p.addGap(warning)
		}
	}
	if c.Source.Timeline != "" || (c.wantsLatest() && !c.followsCluster()) {
		p.settles = &ops.MissingWritesRequest{
			Timeline: c.reader.Timeline(),
			Keyspace: c.Name,
			Group:    state.Group,
			Revision: state.Revision,
			Time:     state.Time.UnixMilli(),
			Location: c.Source.URL,
		}
	}
	return p, nil
}

// checkNotEmpty refuses a latest state that was never written to, if an earlier keyspace of the
// name held data. The operator most likely wants that one.
func (c *chooser) checkNotEmpty(ctx context.Context, state *backup.State) error {
	if !c.wantsLatest() || c.Group != 0 || state.Revision != backup.EmptyRevision {
		return nil
	}
	earlier, found, err := c.reader.LastWritten(ctx, c.Name)
	if err != nil || !found {
		return err
	}
	return &EmptyError{Name: c.Name, Earlier: earlier, Timeline: c.reader.Timeline()}
}

// heedsNewest reports whether the cluster's warnings about later writes apply to state.
func (c *chooser) heedsNewest(state *backup.State) bool {
	isEarlierOnPurpose := c.clusterShips && !c.wantsLatest()
	isNewest := state.Group == c.Newest.Group && state.Revision >= c.Newest.Revision
	// A node that cannot read the backup warns as a precaution, but this machine could read it.
	isPrecaution := c.clusterShips && c.Newest.Timeline == ""
	return !isEarlierOnPurpose && !isNewest && !isPrecaution
}

func (p *Point) addGap(warning string) {
	p.Notes = append(p.Notes, warning)
	p.Gaps = append(p.Gaps, warning)
}

// Settle is called after the restore. If the state came from an earlier timeline, it ends the
// cluster's warning about the writes that only that timeline contains. The state may be too old, or
// come from a stale copy of the backup, so the cluster checks that it includes those writes.
func (p *Point) Settle(ctx context.Context, cluster backupcheck.Cluster) error {
	if p.settles == nil {
		return nil
	}
	_, err := ops.SettleMissingWrites.Call(ctx, cluster, *p.settles)
	if errors.Is(err, client.ErrUsage) {
		return nil // The node runs without the backup, and gives no such warning.
	}
	return err
}
