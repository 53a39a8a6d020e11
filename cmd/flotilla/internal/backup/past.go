package backup

import (
	"context"
	"errors"
	"fmt"
	"slices"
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
	"flotilla/internal/admin/status/serving"
	"flotilla/internal/operator/backupcheck"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
	"flotilla/server/backup"
)

// past reads what one tenant's keys have held, for "backup history", "backup get" and "keyspace
// undo". It decides two things for all three: which keyspaces of a name are that tenant's, and up
// to when the backup is complete.
type past struct {
	sh *shell.Shell
	// Connection has no Client if no cluster was reached.
	connect.Connection
	reader *backup.Reader
	name   string
	// group is the value of --group, or 0.
	group wire.GroupID
	// isOwn says that reader reads what the cluster uploads to.
	isOwn bool
	// isPresentTimeline says that reader reads the cluster's present timeline, so that a group's id
	// means the same in both. With --from that may be a copy of the backup, or a former location.
	isPresentTimeline bool
	// live describes the keyspace that has the name now. Its Group is 0 if there is none.
	live ops.DescribedKeyspace
	// hasGroupFlag says that the command takes --group.
	hasGroupFlag bool
	// revisionFlag is the flag with which the command takes a revision, such as "--revision". It is
	// empty if the command takes none.
	revisionFlag string
	// takenOver is what backup.TakenOver says of the name. groups sets it.
	takenOver []wire.GroupID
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
	x.isOwn = isOwnBackup(x.Connection, x.reader, source)
	x.isPresentTimeline = x.isOwn || (x.Client != nil && isOwnBackup(x.Connection, x.reader, backup.Source{Timeline: x.reader.Timeline()}))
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
	err = classifyInexactTime(err, x.revisionFlag)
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

// groups returns the keyspaces of the name that may be read: the one of --group, or else those of
// the present tenant. If the cluster cannot say who that is, it is the last one in the backup.
func (x *past) groups(ctx context.Context) (own []wire.GroupID, _ error) {
	all, err := x.reader.Namesakes(ctx, x.name)
	if err != nil {
		return nil, err
	}
	x.takenOver = backup.TakenOver(all)
	hasGroup := func(n backup.Namesake) bool { return n.Group == x.group && n.HasData }
	switch {
	case len(all) == 0:
		return nil, notInBackup(x.name, x.running())
	case x.group != 0 && !slices.ContainsFunc(all, hasGroup):
		return nil, fmt.Errorf("%w: it has no group %d under the name %s", backup.ErrNoMoment, x.group, x.name)
	case x.group != 0:
		return []wire.GroupID{x.group}, nil
	}

	tenant := backup.Namesake{Group: x.live.Group, Tenant: x.live.Tenant, Lineage: x.live.Lineage}
	// A group's id means the same in the backup only if the cluster uploads to it.
	knowsGroup := x.isOwn
	if x.live.Group == 0 {
		tenant, knowsGroup = all[len(all)-1], true
		if !tenant.HasData {
			return nil, fmt.Errorf("%w: the last keyspace %s, group %d, is purged or has expired", backup.ErrNoMoment, x.name, tenant.Group)
		}
		if x.Client == nil && len(all) > 1 {
			x.sh.PrintNotes([]string{fmt.Sprintf("no cluster was asked, so the last tenant of %s in this backup is read", x.name)})
		}
	}
	for _, n := range all {
		if n.HasData && (n.IsSameTenant(tenant) || (knowsGroup && n.Group == tenant.Group)) {
			own = append(own, n.Group)
		}
	}
	if len(own) == 0 {
		return nil, fmt.Errorf("%w: this backup has nothing that is known to be of the present tenant of %s, and its last %[2]s is group %d",
			backup.ErrOtherTenant, x.name, all[len(all)-1].Group)
	}
	return own, nil
}

// running returns the status of the live keyspace, if the cluster uploads it to this backup.
func (x *past) running() map[wire.GroupID]protocol.KeyspaceStatus {
	if !x.isOwn {
		return nil
	}
	return runningKeyspaces(x.Connection, x.name)
}

// shipping is what the cluster has said of the live keyspace. Its status is zero if it has said
// nothing.
type shipping struct {
	// status is the last that was read.
	status protocol.KeyspaceStatus
	// The keyspace had at most the revision at the time at. Both are zero if no leader has said so.
	revision int64
	at       time.Time
}

// awaitShipping asks for the live keyspace's revision, and waits a limited time until the backup
// has that. It does not wait if the backup seems to have passed m.
func (x *past) awaitShipping(m backup.Moment) (s shipping) {
	if !x.isPresentTimeline || x.live.Group == 0 {
		return s
	}
	bar := x.sh.Progress()
	defer bar.End()
	bar.Waiting("waiting for the backup")

	for began := time.Now(); ; {
		asked := time.Now()
		s.status = runningKeyspaces(x.Connection, x.name)[x.live.Group]
		if s.at.IsZero() && serving.HasLeader(s.status.State) && s.status.Measured {
			s.revision, s.at = s.status.Revision, asked
		}
		if !s.isWorthWaiting(m) || time.Since(began) > backupcheck.ShippingTimeout || syncutil.Sleep(x.BaseCtx, 200*time.Millisecond) != nil {
			return s
		}
	}
}

// isWorthWaiting reports whether uploads that m may need are expected to arrive.
func (s shipping) isWorthWaiting(m backup.Moment) bool {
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

// isAllIn reports whether a backup that ends at a revision of a group has all that the live
// keyspace had at the time s.at.
func (s shipping) isAllIn(group wire.GroupID, revision int64) bool {
	return group == s.status.Group && !s.at.IsZero() && revision >= s.revision
}

// complete returns the time up to which a group has had no change after revision, at which its
// backup ends. recorded is that time as the backup itself shows it.
//
// Only the revision proves a later time. The lag that a leader reports does not: it counts from the
// backup's last start, so it hides the changes that were made while the backup was stopped.
func (s shipping) complete(group wire.GroupID, revision int64, recorded time.Time) (time.Time, error) {
	if group != s.status.Group {
		return recorded, nil
	}
	if err := backupcheck.MissingObjects(s.status, revision); err != nil {
		return recorded, exit.New(exit.Corrupt, err, "'flotilla backup verify' shows what is intact")
	}
	if s.isAllIn(group, revision) && s.at.After(recorded) {
		return s.at, nil
	}
	return recorded, nil
}

// endsEarly returns the error for a time after complete. next says what to ask for instead.
func (x *past) endsEarly(complete time.Time, next string) error {
	return exit.New(exit.Precondition,
		fmt.Errorf("%w: it is known to have the changes of %s only up to %s", backup.ErrNoMoment, x.name, formatTime(complete)),
		next+"; if the keyspace runs, 'flotilla status' says why its backup is behind")
}

// stateAt rebuilds the tenant's keyspace as it was at m, which must not be zero.
func (x *past) stateAt(m backup.Moment) (state *backup.State, err error) {
	var shipped shipping
	if x.isOwn {
		shipped = x.awaitShipping(m)
	}
	err = x.read(func(ctx context.Context) error {
		own, err := x.groups(ctx)
		if err != nil {
			return err
		}
		state, err = x.reader.RestoreNamesake(ctx, x.name, x.group, m)
		if err != nil {
			return err
		}
		if err := x.checkState(ctx, state, m, own, shipped); err != nil {
			return errors.Join(err, state.Close())
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	x.sh.PrintNotes(state.Avoided)
	return state, nil
}

// checkState fails unless state is certainly that of one of the groups own at m.
func (x *past) checkState(ctx context.Context, state *backup.State, m backup.Moment, own []wire.GroupID, shipped shipping) error {
	if !slices.Contains(own, state.Group) {
		return fmt.Errorf("%w: %s was group %d", backup.ErrOtherTenant, x.name, state.Group)
	}
	if m.Time.IsZero() {
		return nil
	}
	if err := x.checkTimesAreKnown(ctx, state, shipped); err != nil || !state.Latest {
		return err
	}
	complete, err := shipped.complete(state.Group, state.Revision, state.Complete)
	if err == nil && m.Time.Truncate(time.Millisecond).After(complete) {
		err = x.endsEarly(complete, fmt.Sprintf("%s %d gives its last state", x.revisionFlag, state.Revision))
	}
	return err
}

// checkTimesAreKnown is for a state that was selected by a time. It fails if the tenant may have
// made writes before that time which the state lacks.
func (x *past) checkTimesAreKnown(ctx context.Context, state *backup.State, shipped shipping) error {
	isTakenOver, err := x.isTakenOver(ctx, state.Group, state.Latest, shipped)
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case isTakenOver || state.TakesNoWrites():
		return exit.New(exit.Precondition,
			fmt.Errorf("%w: at that time the writes of %s may have gone to another site", backup.ErrNoMoment, x.name),
			"find the revision with 'flotilla backup history' in the backup of the site that took the writes then, "+
				"and give it with "+x.revisionFlag+", and that backup with --from")
	case err != nil:
		// err is left out, because it advises the revision before the damage, and not this one.
		return exit.New(exit.Precondition,
			fmt.Errorf("%w: the last state of %s cannot be read, which would show whether another site has taken over",
				backup.ErrNoMoment, x.name),
			fmt.Sprintf("if none has, give %s %d; 'flotilla backup verify' shows what is intact", x.revisionFlag, state.Revision))
	case state.PrecedesRecovery():
		return exit.New(exit.Precondition,
			fmt.Errorf("%w: a recovery of %s follows that time, and may have lost earlier writes", backup.ErrNoMoment, x.name),
			fmt.Sprintf("%s %d gives what the backup has; 'flotilla backup history' shows the changes around it",
				x.revisionFlag, state.Revision))
	}
	return nil
}

// isTakenOver reports whether another site has taken over from a group. A site that was down at a
// failover is fenced only when it returns, so it cannot tell since when it has missed writes. If
// hasLatest is set, the caller judges the group's last state in the backup itself.
func (x *past) isTakenOver(ctx context.Context, group wire.GroupID, hasLatest bool, shipped shipping) (bool, error) {
	if slices.Contains(x.takenOver, group) {
		return true, nil
	}
	if live := shipped.status; live.Group == group && live.Measured {
		if isFenced := live.State == protocol.GroupFenced; isFenced || serving.Check(live) == serving.None {
			return isFenced, nil
		}
	}
	if hasLatest {
		return false, nil
	}
	last, err := x.reader.RestoreNamesake(ctx, x.name, group, backup.Moment{})
	if err != nil {
		return false, err
	}
	defer last.Close()
	return last.TakesNoWrites(), nil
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
