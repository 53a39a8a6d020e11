package backup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"syscall"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/etcdclient"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/operator/undo"
	"flotilla/internal/sys/fileutil"
	"flotilla/internal/util/phrase"
	"flotilla/server/backup"
)

// rateWait is how long a transaction may wait for the keyspace's write rate. At the lowest rate,
// one of the default size takes 96 s.
const rateWait = 2 * time.Minute

// undoer is one run of "keyspace undo". Package undo compares and writes the keys. undoer checks
// that the keyspace can take the writes, shows the difference, and asks.
type undoer struct {
	*past
	undoRequest
	etcd liveKeyspace

	// savedRevision is the revision whose values are put back. doubt is the ChangeSet's Doubt.
	// compare sets both.
	savedRevision int64
	doubt         error
}

func keyspaceUndo(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	x := undoer{
		past:        &past{sh: sh, name: shell.ReadKeyspaceNames(s, 1)[0], revisionFlag: "--to-revision"},
		undoRequest: readUndoRequest(s),
	}
	source := readSource(s)
	return connect.WithClient(ctx, sh, s, func(ctx context.Context, c connect.Connection) error {
		if err := x.describe(c); err != nil {
			return err
		}
		if x.live.Group == 0 {
			return exit.Named(exit.Precondition, "no_keyspace", fmt.Errorf("there is no keyspace %s", x.name),
				"'flotilla keyspace restore "+x.name+"' brings back one that was deleted")
		}
		return x.open(ctx, source, func(*past) error {
			return x.withLiveKeyspace(s, x.run)
		})
	})
}

func (x *undoer) run() error {
	// Check the keyspace and its etcd port first, because reading the backup may take long.
	if err := x.checkWritable(nil); err != nil {
		return err
	}
	plan, err := x.compare()
	if err != nil {
		return err
	}
	defer plan.Close()
	if len(plan.Unmatched) > 0 {
		return x.selectsNothing(plan.Unmatched)
	}
	err = x.stream(func(out io.Writer) error { return x.printDifferences(out, plan.Differences()) })
	if errors.Is(err, syscall.EPIPE) {
		return exit.New(exit.Precondition, errors.New("the output was closed before the end of the difference: nothing was changed"),
			"let the reader take all of it, or write it to a file")
	} else if err != nil {
		return err
	}

	x.sh.PrintNotes(x.leftAlone(plan))
	if plan.Writes() == 0 {
		return x.showPlan(plan, 0, x.nothingToWrite(plan))
	}
	if err := x.checkPlan(plan); err != nil {
		return err
	}
	transactions, err := plan.Transactions()
	if err != nil {
		return err
	}
	if transactions > 1 {
		limits := x.limits()
		x.sh.Warn([]string{fmt.Sprintf(
			"this takes %d transactions, each of one object of Kubernetes or of at most %d keys and %s, "+
				"so clients may see it half done; if it is interrupted, %s",
			transactions, limits.Operations, phrase.Size(int64(limits.Bytes)), x.howToRepeat())})
	}
	if x.dryRun {
		return x.showPlan(plan, transactions, "dry run: this would "+x.describeWrites(plan))
	}
	return x.confirmAndApply(plan)
}

// compare reads the moment or the change from the backup, and compares it with the live keys.
func (x *undoer) compare() (*undo.Plan, error) {
	q := undo.Request{
		Keys: x.keys, DeleteNewer: x.deleteNewer, MissingOnly: x.missingOnly,
		Limits: x.limits(), Leases: x.runningLeases,
	}
	if x.isChange() {
		change, err := x.changeOf(x.change.first, x.change.last, x.keys.Ranges())
		if err != nil {
			return nil, err
		}
		defer change.Close()
		q.Change, x.savedRevision, x.doubt = change.All(), max(x.change.first-1, 1), change.Doubt
	} else {
		state, err := x.stateAt(x.moment)
		if err != nil {
			return nil, err
		}
		defer state.Close()
		q.Saved, x.savedRevision = state.Pairs, state.Revision
	}

	bar := x.sh.Progress()
	defer bar.End()
	q.Progress = func(keys int) {
		if keys%1000 == 0 {
			bar.Working(fmt.Sprintf("comparing: %d keys so far", keys))
		}
	}
	plan, err := undo.Compare(x.BaseCtx, x.etcd, q)
	if fileutil.IsDiskFull(err) {
		err = classifyBackupError(fmt.Errorf("%w: %w", backup.ErrScratch, err))
	}
	return plan, err
}

// runningLeases returns the set of the live keyspace's leases.
func (x *undoer) runningLeases() (map[int64]bool, error) {
	r, err := etcdclient.Read(x.BaseCtx, x.etcd.Client, pb.NewLeaseClient, pb.LeaseClient.LeaseLeases, &pb.LeaseLeasesRequest{})
	running := map[int64]bool{}
	for _, lease := range r.GetLeases() {
		running[lease.ID] = true
	}
	return running, err
}

// checkPlan fails unless it is safe to write plan now.
func (x *undoer) checkPlan(plan *undo.Plan) error {
	if x.doubt != nil && plan.Counts[undo.Recreate] > 0 {
		return exit.Named(exit.Precondition, "later_writes_unknown",
			fmt.Errorf("the missing keys may have been written and deleted again since %s, because %v: nothing was changed",
				x.change, x.doubt),
			fmt.Sprintf("to recreate them anyway, name them, and give --to-revision %d --missing-only; "+
				"then repeat this command for the other keys", x.savedRevision))
	}
	if err := x.checkWritable(plan); err != nil || x.otherEncryptionKey {
		return err
	}
	err := plan.CheckEncryption(x.BaseCtx, x.etcd)
	if exit.HasCause[*undo.EncryptionError](err) {
		return exit.Named(exit.Refused, "other_encryption_key", fmt.Errorf("%w: nothing was changed", err),
			"a value that kube-apiserver cannot read fails every list of its resource; leave such keys out, "+
				"or make sure that its encryption configuration still reads them, and add --other-encryption-key")
	}
	return err
}

func (x *undoer) confirmAndApply(plan *undo.Plan) error {
	if !x.yes {
		if err := x.sh.Confirm(x.BaseCtx, fmt.Sprintf("In keyspace %s, %s?", x.name, x.describeWrites(plan))); err != nil {
			return err
		}
		if err := x.checkPlan(plan); err != nil {
			return err
		}
	}

	x.etcd.ExtendTimeout(rateWait)
	total := plan.Writes()
	bar := x.sh.Progress()
	bar.Waiting(fmt.Sprintf("writing: 0 of %d keys", total))
	done, err := plan.Apply(x.BaseCtx, x.etcd, func(p undo.Progress) {
		bar.Working(fmt.Sprintf("writing: %d of %d keys", p.Keys, total))
	})
	bar.End()
	if err != nil {
		return x.explainFailure(err, plan, done, total)
	}
	return x.showDone(plan, done)
}
