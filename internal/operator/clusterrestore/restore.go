package clusterrestore

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"time"

	"flotilla/catalog"
	"flotilla/internal/admin/carry"
	"flotilla/internal/admin/revisions"
	"flotilla/internal/format/property"
	"flotilla/internal/host/restore"
	"flotilla/internal/util/textutil"
	"flotilla/raft/wire"
	"flotilla/server/backup"
)

// These are the errors with which Run refuses a restore. It has written nothing in these cases.
var (
	// ErrLoss says that some data is in none of the sources. The Result says what is lost. The
	// caller can add sources, or set Request.AcceptLoss.
	ErrLoss = errors.New("some data cannot be restored")
	// ErrBackup says that the catalog in one of the sources names a backup which cannot be read.
	// The caller can provide access to that backup, or set Request.WithoutBackup. The error that
	// Run returns also wraps the cause.
	ErrBackup = errors.New("the cluster's backup may have later writes, but cannot be read")
	// ErrTimelines says that the backup has a later timeline than the one to which the other
	// sources belong. A timeline is one history of the cluster. The caller must choose a timeline
	// in Request.Backup.
	ErrTimelines = errors.New("the backup has a later timeline of this cluster")
	// ErrMismatch says that the sources cannot be combined. The caller must leave some of them out.
	ErrMismatch = errors.New("the sources do not belong together")
)

// Request describes the restore of a cluster that has been lost.
//
// Run opens the sources, which are the copies of the cluster's data that are left. It then makes a
// plan, which chooses a source for each group. From that it writes the data directory of a single
// node. That node starts a new cluster, and the other nodes join it later.
type Request struct {
	// From lists the sources: data directories of stopped nodes, archives, and at most one
	// directory or S3 URL of a backup. If From lists no backup, Run also reads the backup that the
	// catalog in the other sources names.
	From []string
	// Backup selects the timeline of the backup to read, and provides the private keys and the
	// credentials for S3. Its URL is ignored.
	Backup backup.Source
	// At, if not zero, is the point in time to restore. Only a backup keeps earlier states, so the
	// backup must then be the only source.
	At time.Time
	// Node describes the node to make. Node.Nodes must list only that node. Its field Archive is
	// ignored, and a dry run uses only Dir.
	Node restore.Config
	// DryRun returns the plan and writes nothing. It reads no keyspace from a backup, so it finds
	// missing objects, but not damaged ones.
	DryRun bool
	// AcceptLoss restores what is left although something is known to be lost.
	AcceptLoss bool
	// WithoutBackup skips the backup that the catalog names.
	WithoutBackup bool
	// Socket opens the socket from which Run asks whether the old cluster still runs. If it is nil,
	// nobody is asked.
	Socket func() (net.PacketConn, error)
	// Progress, if not nil, is called before each group is written.
	Progress func(done, all int)
}

// Group describes the source from which one group is restored.
type Group struct {
	ID       wire.GroupID `json:"id"`
	Keyspace string       `json:"keyspace,omitzero"`
	// From names the source. It is empty if no source has the group. A keyspace is then left out,
	// and a group of kv is restored empty.
	From string `json:"from"`
	// Lacks describes the writes that may be missing. It is empty if the group is complete.
	Lacks string `json:"lacks"`
	// Lost reports that the writes in Lacks are certainly missing, not just possibly.
	Lost bool `json:"lost"`
}

// Result says what a restore has done or would do. It is valid after ErrLoss too.
type Result struct {
	// Cluster is the name of the lost cluster, and Nodes are its members.
	Cluster string
	Nodes   []catalog.Node
	// Backup and Timeline say which backup was read. They are empty if none was.
	Backup, Timeline string
	// BackupFlags are the flags with which "flotilla backup configure" starts the lost cluster's
	// backup again. They are empty if the cluster had no backup.
	BackupFlags textutil.Command
	// BackupSettings are the settings of the lost cluster's backup.
	BackupSettings catalog.Backup
	// Groups is sorted by id, and begins with group 0.
	Groups []Group
	// Losses describes the known losses that belong to no single group. Notes holds further remarks
	// for the operator.
	Losses, Notes []string
	// Restored describes the new directory. It is zero if none was made.
	Restored restore.Restored
}

// HasLoss reports whether anything is missing for certain.
func (r *Result) HasLoss() bool {
	for _, g := range r.Groups {
		if g.Lost {
			return true
		}
	}
	return len(r.Losses) > 0
}

// Run writes the data directory of the first node of a new cluster. It writes either a complete
// directory or none, and can be run again after a crash. Each run gives the cluster a new id.
//
// It returns one of the Err variables above, a *preflight.Refusal if the old cluster still runs, a
// *catalog.ConfigError for a mistake in q, or an error of the packages backup, salvage and
// restore.
func Run(ctx context.Context, q Request) (Result, error) {
	// Archive only names the sources in error messages here.
	q.Node.Archive = strings.Join(q.From, ", ")
	if err := q.check(); err != nil {
		return Result{}, err
	}

	s, err := openSources(ctx, &q)
	defer s.close()
	if err != nil {
		return Result{}, err
	}
	if err := restore.CheckEmpty(q.Node.Dir); q.DryRun && err != nil {
		s.notes = append(s.notes, "the restore would be refused: "+err.Error())
	}

	p, err := newPlan(ctx, s)
	if err != nil {
		return Result{}, err
	}

	r := p.result()
	// The sources have told where the old cluster is, and nothing is written until it was asked.
	stillRuns, err := q.checkOldCluster(ctx, &r, p.catalogSource.ID)
	if err != nil {
		return Result{}, err
	}
	p.notes = append(p.notes, stillRuns...)

	r = p.result()
	// Tell the operator what the new cluster does not carry over from the lost one.
	r.Notes = append(r.Notes, carry.ClusterNotes(property.WholeCluster, p.newCatalog)...)
	if r.HasLoss() && !q.AcceptLoss {
		return r, ErrLoss
	} else if q.DryRun {
		return r, nil
	}

	restored, err := restore.RunFrom(q.Node, newStream(ctx, p, &q))
	r = p.result()
	// restored.Notes holds several notes in one string.
	r.Notes = append(r.Notes, carry.SplitNotes(restored.Notes)...)

	r.Restored = restored
	if revisions.Long(restored.Revision) {
		// The revisions have more than 14 digits, which clients written in Lua round.
		r.Notes = append(r.Notes, revisions.Warning)
	}
	return r, err
}

// check returns an error for the mistakes in q that can be found without opening a source.
func (q *Request) check() error {
	switch {
	case len(q.From) == 0:
		return usagef("there is nothing to restore from")
	case len(q.Node.Nodes) > 1:
		return usagef("a cluster is restored at one node, and the others join it")
	case q.DryRun:
		return nil
	}
	if err := q.Node.Validate(); err != nil {
		return err
	}
	return restore.CheckEmpty(q.Node.Dir)
}

func usagef(format string, args ...any) error {
	return &catalog.ConfigError{Text: fmt.Sprintf(format, args...)}
}
