package read

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"

	"golang.org/x/sync/semaphore"

	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/revisions"
	"flotilla/internal/util/guard"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/records"
)

// A recovery of the cluster may have to restore many keyspaces from the backup. It names each by an
// ops.BackupCopy, a "copy", which gives the keyspace's name, its group, and the log index that the
// backup should reach.
//
// This file finds a chain for each copy, and replays the chains concurrently, up to the latest
// state.
//
// Consult may make several passes, each with a new account of the backup. The first uses the
// inventory. A copy that meets missing or damaged data is tried again in the next pass, finally
// with a listing of the whole history.
//
// Concurrent restores share restoresAtOnce slots. A keyspace takes one slot, and another for each
// bytesPerSlot that it stores in the bucket. So one of 5 MiB takes 6 slots. One of 31 MiB or more
// takes all 32, and has the temporary disk space to itself.
const restoresAtOnce, bytesPerSlot = 32, 1 << 20

// plannedRestore says how to restore one copy of a keyspace that a recovery found in the backup
// (see backup.Shipper.Compare). The source is valid unless err says why the copy cannot be
// restored.
type plannedRestore struct {
	keyspaceSource
	err error
}

// CopyRestore restores the keyspaces that a recovery takes from the backup.
type CopyRestore struct {
	replayer *Replayer
	copies   []ops.BackupCopy
}

// NewCopyRestore returns the restore of the given copies.
func NewCopyRestore(replayer *Replayer, copies []ops.BackupCopy) *CopyRestore {
	return &CopyRestore{replayer: replayer, copies: copies}
}

// question asks for the keyspaces of the copies.
func (x *CopyRestore) question() contents.Question {
	q := contents.Question{Need: contents.NewestState}
	for _, k := range x.copies {
		q.Names = append(q.Names, k.Name)
	}
	return q
}

// planRestores returns a plan for each x.copies[i] for which wanted(i) is true, and a zero plan for
// the others.
func (x *CopyRestore) planRestores(ctx context.Context, a *contents.Account, wanted func(i int) bool) []plannedRestore {
	// The nodes may know of later uploads than the bucket records.
	for _, k := range x.copies {
		a.Marks.Add(records.Watermark{Group: k.Group, To: k.Index})
	}

	// A plan reads objects where pieces overlap, so the copies are planned side by side.
	plans := make([]plannedRestore, len(x.copies))
	plan := func(ctx context.Context, i int) error {
		if wanted(i) {
			plans[i].keyspaceSource, plans[i].err = planCopy(ctx, a, x.copies[i])
		}
		return nil
	}
	panicked := contents.ListConcurrently(ctx, len(x.copies), contents.FetchesAtOnce, plan)
	if panicked != nil {
		return slices.Repeat([]plannedRestore{{err: panicked}}, len(x.copies))
	}
	return plans
}

// planCopy plans the restore of the copy k, which is the latest state of its group.
func planCopy(ctx context.Context, a *contents.Account, k ops.BackupCopy) (keyspaceSource, error) {
	histories := a.HistoriesOf(k.Name)
	own := slices.IndexFunc(histories, func(history *contents.History) bool { return history.ID().Group == k.Group })
	if own < 0 || !histories[own].HasData() {
		err := fmt.Errorf("%w: the objects of group %d were uploaded, but are missing", contents.ErrNoMoment, k.Group)
		return keyspaceSource{}, err
	}
	// Ignore later keyspaces of the same name.
	source, err := planKeyspace(ctx, a, histories[:own+1], contents.Moment{})
	if err == nil {
		_, err = a.CompleteUntil(source.chain)
	}
	return source, err
}

// Check predicts, for each of the copies of keyspaces, the error that Run would return, or nil. It
// reads only an account of the backup, and one object. With isThorough, which a dry run sets, it
// also looks for the objects that the inventory names.
func (x *CopyRestore) Check(ctx context.Context, isThorough bool) ([]error, error) {
	// Each pass plans the copies that have an error, so every copy begins with a placeholder error.
	plans := slices.Repeat([]plannedRestore{{err: contents.ErrNoMoment}}, len(x.copies))
	err := x.replayer.reader.Consult(ctx, x.question(), func(a *contents.Account) error {
		found := x.planRestores(ctx, a, func(i int) bool { return plans[i].err != nil })
		if isThorough && a.FromInventory {
			failLostPlans(ctx, a.Reader.Bucket, found)
		}
		var open []string
		for i := range plans {
			if plans[i].err != nil {
				plans[i] = found[i]
			}
			if plans[i].err != nil {
				open = append(open, x.copies[i].Name)
			}
		}
		return a.NarrowTo(open)
	})

	// Try to open one base, to find out whether the backup is encrypted. If it is, and no private
	// key was given (x.identities), every copy gets ErrKey.
	problems := make([]error, len(plans))
	keyErr := error(nil)
	tried := false
	for i, planned := range plans {
		if planned.err == nil && !tried {
			keyErr = x.replayer.reader.Peek(ctx, planned.chain.Base, func(io.Reader) {})
			tried = true
		}
		problems[i] = planned.err
		if planned.err == nil && errors.Is(keyErr, contents.ErrKey) && len(x.replayer.reader.Identities) == 0 {
			problems[i] = contents.ErrKey
		}
	}
	return problems, err
}

// failLostPlans gives an error to each plan whose objects are not all found.
func failLostPlans(ctx context.Context, b bucket.Bucket, plans []plannedRestore) {
	var sound []*plannedRestore
	var chains []contents.Chain
	for i := range plans {
		if plans[i].err == nil {
			sound = append(sound, &plans[i])
			chains = append(chains, plans[i].chain)
		}
	}
	for i, err := range contents.LookForChains(ctx, b, chains) {
		sound[i].err = err
	}
}

// Run rebuilds the copies of many keyspaces concurrently, from one listing. A pack is fetched only
// once. Run passes each state to use, and closes it afterwards. bump is how far the state's
// revision must be raised to exceed every revision that a keyspace of this name ever had.
//
// It returns the error of each copy, which may come from use.
func (x *CopyRestore) Run(ctx context.Context, use func(i int, s *State, bump int64) error) []error {
	// problems holds the result of each copy, and also serves as the list of what is left to do.
	problems := slices.Repeat([]error{errNotTried}, len(x.copies))
	err := x.replayer.reader.Consult(ctx, x.question(), func(a *contents.Account) error {
		x.restorePending(ctx, a, problems, use)
		var open []string
		for i, err := range problems {
			if isPending(err) {
				open = append(open, x.copies[i].Name)
			}
		}
		if i := slices.IndexFunc(problems, contents.IsTransient); i >= 0 {
			return errors.Join(a.NarrowTo(open), problems[i])
		}
		return a.NarrowTo(open)
	})
	for i := range problems {
		if problems[i] == errNotTried {
			problems[i] = err
		}
	}
	return problems
}

// errNotTried is the result of a copy before the first pass.
var errNotTried = errors.New("it was not tried")

// isPending reports whether a copy with the result err is to be tried in the next pass.
func isPending(err error) bool {
	return err == errNotTried || contents.IsTransient(err) || contents.IsUnsound(err) || contents.IsPieceError(err)
}

// restorePending restores each copy whose entry in problems is pending, and replaces that entry by
// the result.
func (x *CopyRestore) restorePending(
	ctx context.Context,
	a *contents.Account,
	problems []error,
	use func(i int, s *State, bump int64) error,
) {
	plans := x.planRestores(ctx, a, func(i int) bool { return isPending(problems[i]) })
	var chains []contents.Chain
	for _, planned := range plans {
		chains = append(chains, planned.chain)
	}
	// Keep the packs that several chains share in temporary disk space (the spool) until this
	// function returns. The argument 0 reserves none of that space for other uses.
	defer x.replayer.beginSpool(chains, 0)()

	slots := semaphore.NewWeighted(restoresAtOnce)
	var restoring sync.WaitGroup
	for i, planned := range plans {
		if !isPending(problems[i]) {
			continue
		}
		weight := min(1+contents.StoredBytes(planned.chain.PiecesUpTo(contents.Moment{}))/bytesPerSlot, restoresAtOnce)
		problems[i] = planned.err
		if problems[i] == nil {
			problems[i] = slots.Acquire(ctx, weight)
		}
		if problems[i] == nil {
			restoring.Go(func() {
				defer slots.Release(weight)
				problems[i] = guard.Catch(func() error {
					return x.restorePlanned(ctx, planned, func(s *State, bump int64) error {
						return use(i, s, bump)
					})
				})
			})
		}
	}
	restoring.Wait()
}

// restorePlanned replays one plan, and passes the state and its bump to use.
func (x *CopyRestore) restorePlanned(ctx context.Context, planned plannedRestore, use func(*State, int64) error) error {
	s, err := x.replayer.replayExactly(ctx, planned.keyspaceSource, contents.Moment{})
	if err != nil {
		return err
	}
	defer s.Close()

	seen := lastRevisions(planned.namesakes)[planned.chain.Base.Name]
	return use(s, revisions.BumpAbove(seen, s.Revision))
}
