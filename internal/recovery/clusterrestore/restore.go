package clusterrestore

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"flotilla/catalog"
	"flotilla/catalog/birth"
	"flotilla/catalog/restore"
	"flotilla/internal/format/property"
	"flotilla/internal/recovery/carry"
	"flotilla/internal/recovery/revisions"
	"flotilla/internal/recovery/saved"
	"flotilla/raft/wire"
	"flotilla/server/backup"
)

// The refusals of Run. Nothing is made after any of them.
var (
	// ErrLoss asks for more sources or Request.AcceptLoss. The Result says what is lost.
	ErrLoss = errors.New("some data cannot be restored")
	// ErrBackup asks for access to the backup that a source's catalog names, or for
	// Request.WithoutBackup. It wraps the cause too.
	ErrBackup = errors.New("the cluster's backup may have later writes, but cannot be read")
	// ErrLives says that the backup has a later life (history of the cluster) than the other
	// sources belong to. It asks the caller to choose a life in Request.Backup.
	ErrLives = errors.New("the backup has a later history of this cluster")
	// ErrMismatch asks for fewer sources.
	ErrMismatch = errors.New("the sources do not belong together")
)

// Request describes one restore.
type Request struct {
	// From has the sources: data directories of stopped nodes, archives, and at most one directory
	// or S3 URL of a backup. If From has no backup, the backup that is named in the catalog of the
	// other sources is read too.
	From []string
	// Backup says which life of the backup to read, and has the private keys and the access to S3.
	// Its URL is ignored.
	Backup backup.Source
	// At, if not zero, is the moment to go back to. Only a backup has earlier moments, so it must
	// be the only source.
	At time.Time
	// Node describes the node to make. Node.Nodes must list only that node. Its fields Archive,
	// BumpRevision and BumpTime are ignored, and a dry run uses only Dir.
	Node restore.Config
	// DryRun returns the plan and writes nothing. It reads no keyspace from a backup, so it finds
	// missing objects, but not damaged ones.
	DryRun bool
	// AcceptLoss restores what is left although something is known to be lost.
	AcceptLoss bool
	// WithoutBackup skips the backup that the catalog names.
	WithoutBackup bool
	// Progress, if not nil, is called before each group is written.
	Progress func(done, all int)
}

// Group says what a group comes back from.
type Group struct {
	ID       wire.GroupID `json:"id"`
	Keyspace string       `json:"keyspace,omitzero"`
	// From names the source. It is empty if there is none: a keyspace is then left out, and a group
	// of kv is empty.
	From string `json:"from"`
	// Lacks says in words which writes may be missing. It is empty if none is.
	Lacks string `json:"lacks"`
	// Lost says that something is missing for certain, which Lacks describes.
	Lost bool `json:"lost"`
}

// Result says what a restore has done or would do. It is valid after ErrLoss too.
type Result struct {
	// Cluster is the name of the lost cluster, and Nodes are its members.
	Cluster string
	Nodes   []catalog.Node
	// Backup and Life say which backup was read. They are empty if none was.
	Backup, Life string
	// BackupFlags are those with which "flotilla backup configure" starts the backup again. They
	// are empty if the cluster had none.
	BackupFlags string
	// BackupSettings are that backup's settings.
	BackupSettings catalog.Backup
	// Groups is sorted by id, and begins with group 0, the catalog.
	Groups []Group
	// Losses describes the known losses that belong to no single group. Notes are what else an
	// operator should know.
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

// Run makes the data directory of the first node of a new cluster, whole or not at all. After a
// crash it can be run again. Each run makes a cluster with an id of its own. Errors are the
// refusals, *birth.ConfigError, and those of packages backup, salvage and restore.
func Run(ctx context.Context, q Request) (Result, error) {
	// Archive only names the sources in error messages here.
	q.Node.Archive = strings.Join(q.From, ", ")
	if err := q.check(); err != nil {
		return Result{}, err
	}

	if q.DryRun {
		// A dry run reads no keyspace, so it needs a full listing of the backup to find missing
		// objects.
		ctx = saved.Thorough(ctx)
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
	// Tell the operator what the new cluster does not carry over from the lost one.
	r.Notes = append(r.Notes, carry.ClusterNotes(property.WholeCluster, p.view)...)
	if r.HasLoss() && !q.AcceptLoss {
		return r, ErrLoss
	} else if q.DryRun {
		return r, nil
	}

	// Raise each keyspace's revision by the clock, and not by a fixed amount.
	q.Node.BumpRevision, q.Node.BumpTime = 0, time.Now()
	restored, err := restore.RunFrom(q.Node, newStream(ctx, p, &q))
	r = p.result()
	r.Notes = append(r.Notes, carry.SplitNotes(restored.Notes)...)

	r.Restored = restored
	if revisions.Long(restored.Revision) {
		// The revisions have more than 14 digits, which clients written in Lua round.
		r.Notes = append(r.Notes, revisions.Warning)
	}
	return r, err
}

// check finds the mistakes that show without opening a source.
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
	return &birth.ConfigError{Text: fmt.Sprintf(format, args...)}
}
