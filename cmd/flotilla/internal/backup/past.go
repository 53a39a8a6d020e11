package backup

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/urfave/cli/v2"

	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/progress"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/operator/backupcheck"
	"flotilla/internal/operator/tenantpast"
	"flotilla/raft/wire"
	"flotilla/server/backup"
)

// past is one run of "backup history", "backup get" or "keyspace undo". It opens the backup, shows
// the progress of reading it, and gives the errors of package tenantpast their next steps.
type past struct {
	sh *shell.Shell
	// Connection has no Client if no cluster was reached.
	connect.Connection
	reader *backup.Reader
	name   string
	// group is the value of --group, or 0.
	group wire.GroupID
	// live describes the keyspace that has the name now. Its Group is 0 if there is none.
	live ops.DescribedKeyspace
	// hasGroupFlag says that the command takes --group.
	hasGroupFlag bool
	// revisionFlag is the flag with which the command takes a revision, such as "--revision". It is
	// empty if the command takes none.
	revisionFlag string
	// tenant is set together with reader.
	tenant tenantpast.Reader
}

// withPast opens the backup for a command that only reads it. With --from it still asks the cluster
// whose the name is, if it can reach one.
func withPast(ctx context.Context, sh *shell.Shell, s *cmdline.Settings, fn func(*past) error) error {
	x := &past{sh: sh, name: shell.ReadKeyspaceNames(s, 1)[0], group: wire.GroupID(s.Number("group", 1, wire.MaxNumber))}
	x.hasGroupFlag = true
	source, reached := readSource(s), false
	// A reader such as head may close stdout early, which is no failure.
	read := func(x *past) error {
		if err := fn(x); !errors.Is(err, syscall.EPIPE) {
			return err
		}
		return nil
	}
	err := connect.WithClient(ctx, sh, s, func(ctx context.Context, c connect.Connection) error {
		if err := x.describe(c); err != nil {
			return err
		}
		reached = true
		return x.open(ctx, source, read)
	})
	lacksCluster := errors.Is(err, client.ErrUnavailable) || errors.Is(err, connect.ErrNoCluster)
	switch {
	case reached || !lacksCluster:
		return err
	case source.URL == "":
		return suggestFrom(err)
	}

	ctx, stop := shell.UntilSignal(ctx)
	defer stop()
	x.Connection = connect.Connection{BaseCtx: ctx, Mode: shell.ReadOutput(s, sh)}
	return exit.OrInterrupted(ctx, x.open(ctx, source, read))
}

// describe sets x.Connection and x.live.
func (x *past) describe(c connect.Connection) error {
	x.Connection = c
	asked := ops.Declaration{Keyspaces: []ops.DeclaredKeyspace{{Name: x.name}}}
	d, err := ops.Describe.Call(c.BaseCtx, connect.PerRequest{Connection: c}, asked)
	if err == nil && len(d.Keyspaces) == 1 {
		x.live = d.Keyspaces[0]
	}
	return err
}

// open sets x.reader, and calls fn.
func (x *past) open(ctx context.Context, source backup.Source, fn func(*past) error) (err error) {
	x.reader, err = openNamedOrOwnBackup(ctx, x.Connection, source)
	if errors.Is(err, backupcheck.ErrNoBackup) {
		return exit.New(exit.Precondition, fmt.Errorf("%w, which is where the past of keys is kept", backupcheck.ErrNoBackup),
			"start one with 'flotilla backup configure --to LOCATION', or name one with --from; "+
				"until the next compaction, 'flotilla etcd get KEY --rev N' and 'flotilla etcd watch KEY --rev N' show earlier values")
	} else if err != nil {
		return err
	}
	defer x.reader.Close()
	// A closed pipe would end the process, and leave the keyspace's data in the temporary
	// directory.
	stop := shell.SurviveBrokenPipes()
	defer stop()
	isOwn := isOwnBackup(x.Connection, x.reader, source)
	onlyTimeline := backup.Source{Timeline: x.reader.Timeline()}
	x.tenant = tenantpast.Reader{
		Cluster:           clusterOf(x.Connection),
		Backup:            x.reader,
		Name:              x.name,
		Group:             x.group,
		Live:              x.live,
		IsOwn:             isOwn,
		IsPresentTimeline: isOwn || (x.Client != nil && isOwnBackup(x.Connection, x.reader, onlyTimeline)),
		Note:              func(note string) { x.sh.PrintNotes([]string{note}) },
	}
	return fn(x)
}

// read calls fn, which reads the backup, while it shows the progress. It gives the error its exit
// code.
func (x *past) read(fn func(context.Context) error) error {
	ctx, endListing := ShowListing(x.BaseCtx, x.sh)
	defer endListing()
	counter := &readCounter{bar: x.sh.Progress()}
	defer counter.bar.End()
	x.reader.SetProgress(counter)
	defer x.reader.SetProgress(nil)

	return withRevisionFlag(x.classify(fn(ctx)), x.revisionFlag)
}

// classify gives an error of the backup its exit code and its hint.
func (x *past) classify(err error) error {
	err = classifyInexactTime(x.classifyRefusal(err), x.revisionFlag)
	if errors.Is(err, backup.ErrOtherTenant) {
		hint := "only the present tenant's keys are read; 'flotilla backup list " + x.name + " -o json' shows each group's times"
		if x.hasGroupFlag {
			hint += ", and --group ID reads another"
		}
		return exit.Named(exit.Refused, "other_tenant", err, hint)
	}
	err = suggestOtherTimelines(x.BaseCtx, x.reader, x.name, err)
	if errors.Is(err, backup.ErrNoMoment) && !exit.HasCause[*exit.Error](err) && !exit.HasCause[*backup.ObjectError](err) {
		return exit.New(exit.Precondition, err,
			"'flotilla backup list' shows what this location has; if the backup has moved since, name its former location with --from")
	}
	return classifyBackupError(err)
}

// withRevisionFlag returns err, which has its exit code, with flag in the place of --revision.
// Package backup words its advice for the restores, which all have that flag.
func withRevisionFlag(err error, flag string) error {
	if err == nil || flag == "" || !exit.HasCause[*exit.Error](err) {
		return err
	}
	e := *exit.Classify(err)
	e.Err = &rewordedError{e.Err, strings.ReplaceAll(e.Err.Error(), " --revision ", " "+flag+" ")}
	return &e
}

// rewordedError is an error with another text.
type rewordedError struct {
	cause error
	text  string
}

func (e *rewordedError) Error() string { return e.text }

func (e *rewordedError) Unwrap() error { return e.cause }

// readCounter shows how much of the backup has been read. It is safe for concurrent use, because
// the reader decodes several objects at a time.
type readCounter struct {
	mu    sync.Mutex
	bar   *progress.Progress
	bytes int64
}

func (c *readCounter) Write(p []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.bytes += int64(len(p))
	c.bar.Transferred("replaying the backup", c.bytes, 0)
	return len(p), nil
}

// running returns the status of the live keyspace, if the cluster uploads it to this backup.
func (x *past) running() map[wire.GroupID]protocol.KeyspaceStatus {
	if !x.tenant.IsOwn {
		return nil
	}
	return runningKeyspaces(x.Connection, x.name)
}

// classifyRefusal gives an error of package tenantpast its exit code and its hint. It returns any
// other error unchanged.
func (x *past) classifyRefusal(err error) error {
	if errors.Is(err, tenantpast.ErrUnknownName) {
		return notInBackup(x.name, x.running())
	}
	if e, ok := errors.AsType[*tenantpast.LostObjectsError](err); ok {
		return exit.New(exit.Corrupt, e, "'flotilla backup verify' shows what is intact")
	}
	e, ok := errors.AsType[*tenantpast.UncertainError](err)
	if !ok {
		return err
	}
	var hint string
	switch revision := fmt.Sprintf("%s %d", x.revisionFlag, e.Revision); e.Doubt {
	case tenantpast.EndsEarly:
		return x.endsEarly(e.Complete, revision+" gives its last state")
	case tenantpast.OtherSite:
		hint = "find the revision with 'flotilla backup history' in the backup of the site that took the writes then, " +
			"and give it with " + x.revisionFlag + ", and that backup with --from"
	case tenantpast.UnreadableEnd:
		hint = "if none has, give " + revision + "; 'flotilla backup verify' shows what is intact"
	case tenantpast.Recovery:
		hint = revision + " gives what the backup has; 'flotilla backup history' shows the changes around it"
	}
	return exit.New(exit.Precondition, e, hint)
}

// endsEarly returns the error for a time after complete. next says what to ask for instead.
func (x *past) endsEarly(complete time.Time, next string) error {
	return exit.New(exit.Precondition,
		&tenantpast.UncertainError{Name: x.name, Doubt: tenantpast.EndsEarly, Complete: complete},
		next+"; if the keyspace runs, 'flotilla status' says why its backup is behind")
}

// awaitShipping calls AwaitShipping, and shows that it waits.
func (x *past) awaitShipping(m backup.Moment) tenantpast.Shipping {
	bar := x.sh.Progress()
	defer bar.End()
	bar.Waiting("waiting for the backup")
	return x.tenant.AwaitShipping(x.BaseCtx, m)
}

// stateAt rebuilds the tenant's keyspace as it was at m, which must not be zero.
func (x *past) stateAt(m backup.Moment) (state *backup.State, err error) {
	var shipped tenantpast.Shipping
	if x.tenant.IsOwn {
		shipped = x.awaitShipping(m)
	}
	err = x.read(func(ctx context.Context) error {
		state, err = x.tenant.StateAt(ctx, m, shipped)
		return err
	})
	if err != nil {
		return nil, err
	}
	x.sh.PrintNotes(state.Avoided)
	return state, nil
}

// changeOf reads what the tenant's revisions from first through last have done to some keys, or to
// all if keys is empty. If they have left a key deleted, it also reads whether that key was written
// since. The result must be closed.
func (x *past) changeOf(first, last int64, keys []mvccwire.KeyRange) (set *backup.ChangeSet, err error) {
	x.awaitShipping(backup.Moment{Revision: last})
	err = x.read(func(ctx context.Context) error {
		set, err = x.tenant.ChangeSet(ctx, first, last, keys)
		return err
	})
	if err != nil {
		return nil, err
	}
	x.sh.PrintNotes(set.Avoided)
	if set.Deletions == 0 {
		return set, nil
	}

	shipped := x.awaitShipping(backup.Moment{})
	if err := x.read(func(ctx context.Context) error { return x.tenant.FindLaterWrites(ctx, set, shipped) }); err != nil {
		return nil, errors.Join(err, set.Close())
	}
	return set, nil
}

// momentFlags returns --at and --revision.
func momentFlags() []cli.Flag {
	return []cli.Flag{
		cmdline.Text("at", "", "the point in `TIME`, like 2026-03-01T12:00:00Z or '10 minutes ago'"),
		cmdline.Text("revision", "", "revision `N`, in place of --at"),
	}
}

// readRequiredMoment is like readMoment, but refuses a command line without one.
func readRequiredMoment(s *cmdline.Settings) backup.Moment {
	if !s.Given("at") && !s.Given("revision") {
		s.Refuse("give --at TIME or --revision N; 'flotilla backup history' shows both for each change")
	}
	return readMoment(s)
}
