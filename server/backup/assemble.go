package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"path/filepath"
	"slices"
	"time"

	"flotilla/internal/recovery/saved"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/records"
	"flotilla/snapshotstream/archive"
)

// ErrPartial means that an archive was written, but lacks something that cannot be recovered from
// the backup. It is returned together with the first cause, and errors.Is finds both.
var ErrPartial = errors.New("the file was written, but is not complete")

// errLeftOut means that a keyspace proved unrecoverable while the archive was being written, and
// was removed from the plan.
var errLeftOut = errors.New("a keyspace is left out")

// Assembled describes an archive that was made from a backup. An archive is one file with the state
// of a whole cluster, whereas the backup consists of many objects in a bucket.
type Assembled struct {
	Keyspaces int `json:"keyspaces"`
	// Newest is the time of the last change to any keyspace in the archive.
	Newest time.Time `json:"newest,omitzero"`
	// Lacking describes each part of the cluster that is missing from the archive, or ends early.
	Lacking []string `json:"lacking"`
	// Avoided names the objects that could not be used, and that were replaced by others.
	Avoided []string `json:"avoided,omitempty"`
}

// assembly is one attempt to write an archive (a file as `flotilla snapshot save` writes it) from
// the backup.
//
// The embedded plan says which stored pieces each group is rebuilt from. Its field keyspaces has a
// chain for each keyspace: a base (full copy), and the changes to replay on it. Its field snapshots
// has a snapshot of each other group. Its remarks describe what the archive lacks, and a remark
// with a fault makes the result ErrPartial.
//
// The groups are written one by one. A keyspace that can be replayed only in part is written as far
// as it goes. A keyspace that cannot be replayed at all is removed from the plan, and a new
// attempt begins.
type assembly struct {
	*plan
	result Assembled
	// truncated has an error for each keyspace that ends early because a piece is unusable, or
	// whose point in time is uncertain because a clock was wrong.
	truncated []error
}

// Assemble writes an archive with the latest state of the whole cluster to path, like one from
// `flotilla snapshot save`. flotilla.Restore can create a new cluster from that archive. policy
// says what to do if path exists. program is the caller's version. report, which may be nil, is
// called after each group.
//
// If the backup has nothing yet of a group, the archive shows that group as deleted. If an object
// is missing or unusable, and no other can replace it, the keyspace that needs it is written in an
// earlier state or left out, and the error is ErrPartial. Assembled.Lacking lists all these cases.
// After any other error no file is left.
func (r *Reader) Assemble(
	ctx context.Context,
	path string,
	policy archive.Policy,
	program string,
	report func(done, all int),
) (Assembled, error) {
	return r.AssembleAt(ctx, time.Time{}, path, policy, program, report)
}

// AssembleAt is like Assemble, but writes the keyspaces as they were at the given time. The zero
// time means the latest state. Other groups are as they were last saved before that time.
// Certificates that were revoked since stay revoked, and CAs that were distrusted since stay
// distrusted. The archive records the given time as the time at which it was saved.
func (r *Reader) AssembleAt(
	ctx context.Context,
	at time.Time,
	path string,
	policy archive.Policy,
	program string,
	report func(done, all int),
) (Assembled, error) {
	to := saved.Target{Path: path, Policy: policy, Saved: cmp.Or(at, time.Now()), Program: program, Progress: report}
	// reread repeats the whole function if an object has vanished since it was listed.
	var a *assembly
	err := reread(ctx, func() error {
		p, err := r.planCluster(ctx, at, nil)
		if err != nil {
			return err
		}

		var chains []chain
		for _, k := range p.keyspaces {
			chains = append(chains, k.chain)
		}

		needed, err := r.checkSpace(ctx, chains, p.moment, filepath.Dir(path))
		if err != nil {
			return err
		}
		// Cache the objects that several keyspaces share, until this function returns. The cache
		// (the spool) uses the temporary disk space beyond what the replays need.
		defer r.beginSpool(chains, needed)()

		// An archive begins with the list of its groups, so start again if a group drops out.
		for {
			a = &assembly{plan: p}
			if err := a.write(ctx, to); !errors.Is(err, errLeftOut) {
				return err
			}
		}
	})
	if err != nil {
		return Assembled{}, err
	}

	// Add a remark for each truncated keyspace. Every remark goes into Lacking, and the first one
	// with a fault becomes the error.
	for _, err := range a.truncated {
		a.addFault(wholeCluster, err)
	}
	a.result.Lacking = []string{}
	for _, remark := range a.remarks {
		a.result.Lacking = append(a.result.Lacking, remark.text)
		if remark.fault != nil && err == nil {
			err = fmt.Errorf("%w: %w", ErrPartial, remark.fault)
		}
	}
	return a.result, err
}

// write creates the archive. It leaves no file if it fails.
func (a *assembly) write(ctx context.Context, to saved.Target) error {
	// c begins with only group 0. Each other group is added with a function that WriteArchive calls
	// to get its state. A stored snapshot is copied as it is (Encoded), and a keyspace is replayed.
	c := a.catalogOnly(ctx)
	for id, snapshot := range a.snapshots {
		c.Groups[id] = &saved.Group{Open: func(ctx context.Context) (saved.State, error) {
			return saved.State{Encoded: func(use func(io.Reader) error) error {
				return a.readPieces(ctx, []piece{snapshot}, func(_ records.Extent, content io.Reader) error {
					return use(content)
				})
			}}, nil
		}}
	}
	for id := range a.keyspaces {
		c.Groups[id] = &saved.Group{Open: func(ctx context.Context) (saved.State, error) {
			return a.openKeyspace(ctx, id)
		}}
	}
	to.Without = a.leftOut()
	_, err := c.WriteArchive(ctx, to)
	return err
}

// openKeyspace returns the state of a keyspace, and counts it in the result.
func (a *assembly) openKeyspace(ctx context.Context, id wire.GroupID) (saved.State, error) {
	s, err := a.stateOf(ctx, id)
	if errors.Is(err, errLeftOut) {
		err = cmp.Or(a.dryRunAfter(ctx, id), err)
	}
	if err != nil {
		return saved.State{}, err
	}

	a.result.Keyspaces++
	if s.Time.After(a.result.Newest) {
		a.result.Newest = s.Time.UTC()
	}
	a.result.Avoided = append(a.result.Avoided, s.Avoided...)
	return s.saved(), nil
}

// dryRunAfter is called when the keyspace id has been left out. It replays the later keyspaces
// without writing them, so that any others that cannot be recovered are removed from the plan too.
// The archive is then written twice in total, and not once for each such keyspace.
func (a *assembly) dryRunAfter(ctx context.Context, id wire.GroupID) error {
	for _, later := range slices.Sorted(maps.Keys(a.keyspaces)) {
		if later < id {
			continue
		}
		s, err := a.stateOf(ctx, later)
		if err == nil {
			err = s.Close()
		}
		if err != nil && !errors.Is(err, errLeftOut) {
			return err
		}
	}
	return nil
}

// stateOf returns the furthest state of a keyspace that can be recovered. If there is none, it
// removes the keyspace from the plan and returns errLeftOut.
func (a *assembly) stateOf(ctx context.Context, id wire.GroupID) (s *State, err error) {
	source := a.keyspaces[id]
	err = reread(ctx, func() (err error) {
		s, err = a.replayWithFallback(ctx, source.history, source.chain, a.moment)
		// isPieceError and IsUnsound both mean that data in the backup is damaged or missing.
		needsOlderPieces := isPieceError(err) || IsUnsound(err) || (s != nil && s.timesFall)
		if source.fromInventory && needsOlderPieces {
			s, err = a.replayListed(ctx, source, s)
		}
		// A transient error may mean that an object has moved since it was listed, and reread will
		// try again. List the history anew for that try, and use its new chain if that reaches as
		// far as the old one.
		if !isTransient(err) {
			return err
		}
		if err := a.relist(ctx, source.history); err != nil {
			return err
		}
		if c, lost := a.chainOf([]*keyspaceHistory{source.history}); lost == nil && c.end.To >= source.chain.end.To {
			source.chain = c
		}
		return err
	})
	switch name := source.chain.base.Name; {
	case errors.Is(err, errClock):
		a.truncated = append(a.truncated, fmt.Errorf(
			"keyspace %s has revision %d, which may be that of another point in time: %w",
			name,
			s.Revision,
			err,
		))
		return s, nil
	case err != nil && s != nil:
		a.truncated = append(a.truncated, fmt.Errorf("keyspace %s ends early, with revision %d of %s: %w",
			name, s.Revision, formatTime(s.Time.UnixMilli()), err))
		return s, nil
	case isPieceError(err) || IsUnsound(err):
		delete(a.keyspaces, id)
		a.addFault(id, fmt.Errorf("keyspace %s is left out: %w", name, err))
		return nil, errLeftOut
	}
	return s, err
}

// replayListed replays a keyspace a second time, from a listing of the bucket. The first replay has
// relied on the inventory, a stored list of only the newest objects, and has met an unusable object
// or a wrong clock. A listing may show a way around that object, and shows which times are in
// doubt. failed is the state that the first replay has reached, or nil, and is closed. The results
// are those of replayWithFallback.
func (a *assembly) replayListed(ctx context.Context, source *keyspaceSource, failed *State) (*State, error) {
	if failed != nil {
		if err := failed.Close(); err != nil {
			return nil, err
		}
	}
	if err := a.relist(ctx, source.history); err != nil {
		return nil, err
	}

	source.fromInventory = false
	c, err := a.chainOf([]*keyspaceHistory{source.history})
	if err != nil {
		return nil, err
	}
	s, err := a.replayWithFallback(ctx, source.history, c, a.moment)
	if err == nil && (a.moment.Time.IsZero() || s.Latest) {
		_, err = a.completeUntil(c)
	}
	return s, err
}
