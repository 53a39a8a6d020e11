package backup

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/status/selection"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/internal/format/state"
	"flotilla/internal/operator/backupcheck"
	"flotilla/internal/operator/keyspacerestore"
	"flotilla/internal/operator/restorepoint"
	"flotilla/internal/util/textutil"
	"flotilla/raft/wire"
	"flotilla/server/backup"
	"flotilla/server/backup/bucket"
	"flotilla/snapshotstream/archive"

	"github.com/urfave/cli/v2"
)

// RestoreCommand returns "flotilla keyspace restore".
func RestoreCommand(sh *shell.Shell) *cli.Command {
	return &cli.Command{
		Name:      "restore",
		ArgsUsage: "NAME",
		Usage:     "restore a keyspace to a point in time, or from a file; all others keep running",
		Flags: sourceFlags("a `FILE` of 'flotilla snapshot save' or 'etcdctl snapshot save', or the location of a backup (default: the cluster's backup)",
			cmdline.Text("at", "", "restore to this point in `TIME`, like 2026-03-01T12:00:00Z or '10 minutes ago' (default: the latest)"),
			cmdline.Text("revision", "", "restore to revision `N`"),
			cmdline.Text("as", "", "make a new keyspace with this `NAME` and the saved revisions, and replace nothing"),
			cmdline.Text("group", "", "with --as: among the keyspaces that have had the name, take the one of this group `ID`"),
			cmdline.Text("quota", "", "the new quota, a `SIZE` like 8GiB"),
			cmdline.Toggle("renumber", "shorten revisions of more than 14 digits, which Lua rounds; all clients must then be restarted"),
			cmdline.Toggle("data-only", "restore a deleted keyspace without its saved trust, settings and revocations"),
			cmdline.Toggle("other-tenant", "restore although the saved keys are not known to be those of the name's tenant, whose clients then read them; implies --saved-users"),
			cmdline.Toggle("saved-users", "replace the keyspace's users, roles and Auth switch by the saved ones; passwords that were changed since work again"),
			cmdline.Toggle("yes", "confirm the replacement, or the saved trust of a keyspace that is gone; required without a terminal")),
		Action: sh.Action(keyspaceRestore),
	}
}

// readMoment returns the point to restore to, from --at or --revision. The zero Moment means the
// latest state.
func readMoment(s *cmdline.Settings) (m backup.Moment) {
	m.Revision = int64(s.Number("revision", 1, math.MaxInt64))
	m.Time = readTime(s, "at")
	if s.Given("at") && m.Revision != 0 {
		s.Refuse("give --at or --revision, not both")
	}
	return m
}

// restoreResult is the JSON form of keyspace restore.
type restoreResult struct {
	Name     string       `json:"name"`
	Group    wire.GroupID `json:"group,omitempty"`
	Revision int64        `json:"revision,omitempty"`
	// Time is that of the last change in the restored state, and SavedRevision is the revision that
	// it had in the backup.
	Time          time.Time `json:"time,omitzero"`
	SavedRevision int64     `json:"saved_revision,omitempty"`
	File          string    `json:"file,omitempty"`
	Notes         []string  `json:"notes,omitempty"`
	// The backup also saves a keyspace's trusted CAs, settings and revocations. GivenBack lists
	// those that the restore has applied, and Withheld the others.
	GivenBack []string `json:"given_back,omitempty"`
	Withheld  []string `json:"withheld,omitempty"`
}

// restorer is one run of "keyspace restore". It reads a saved state from the continuous backup
// (fromBackup) or from a file (fromFile), and streams it to the cluster (send). Package
// restorepoint chooses the state in the backup, and keyspacerestore applies the safety rules.
// restorer prints their warnings, and asks for the confirmations.
type restorer struct {
	sh *shell.Shell
	connect.Connection
	// name is the keyspace's name in the backup. targetName is the name that the restored keyspace
	// gets, which is the value of --as, or else name.
	name, targetName string
	options          client.RestoreOptions
	yes, dataOnly    bool
	otherTenant      bool
	source           keyspacerestore.Source
	// result collects what is known about the restored state, to be printed at the end.
	result restoreResult
	// head is the header of the saved state, which says whether the keyspace checks users' rights.
	// It is nil for a snapshot of etcd, which only the cluster parses.
	head *state.Head
	// past is set if the saved state need not be the keyspace's last one.
	past *keyspacerestore.Past
	// lossWarnings are the cluster's warnings that its backup holds later writes.
	lossWarnings []string
	// gapWarnings say that later writes may be at another location of the backup.
	gapWarnings []string
}

func keyspaceRestore(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	x := restorer{
		sh:          sh,
		name:        shell.ReadKeyspaceNames(s, 1)[0],
		yes:         s.On("yes"),
		dataOnly:    s.On("data-only"),
		otherTenant: s.On("other-tenant"),
	}
	x.targetName = cmp.Or(s.Text("as"), x.name)
	x.options = client.RestoreOptions{
		Quota:    shell.ReadQuota(s),
		Replace:  s.Text("as") == "",
		Renumber: s.On("renumber"),
	}
	x.options.SavedUsers = x.targetName == x.name && s.On("saved-users")
	if x.otherTenant && s.Given("saved-users") && !s.On("saved-users") {
		s.Refuse("--other-tenant always takes the saved users")
	}
	if err := catalog.CheckKeyspaceName(x.targetName); err != nil && x.targetName != x.name {
		s.Refuse("--as: %w", err)
	}

	moment, source := readMoment(s), readSource(s)
	group := wire.GroupID(s.Number("group", 1, wire.MaxNumber))
	if group != 0 && x.options.Replace {
		s.Refuse("--group needs --as, since that keyspace may be another tenant's than the last one of the name")
	}
	// --from names a file unless it is a bucket or a directory.
	info, err := os.Stat(source.URL)
	fromFile := source.URL != "" && !bucket.IsS3(source.URL) && (err != nil || !info.IsDir())
	if fromFile && moment != (backup.Moment{}) {
		s.Refuse("a file holds only one point in time: --at and --revision need the continuous backup")
	} else if fromFile && group != 0 {
		s.Refuse("a file holds only one keyspace of a name: --group needs the continuous backup")
	}

	return connect.WithClient(ctx, sh, s, func(ctx context.Context, c connect.Connection) error {
		x.Connection = c
		newest, warnings := c.BackupOf(x.name)
		x.lossWarnings = warnings
		if fromFile {
			return exit.ClassifyFileError(x.fromFile(s.Text("from"), source.IdentityFiles))
		}
		return x.fromBackup(ctx, restorepoint.Request{
			Name:   x.name,
			Group:  group,
			Moment: moment,
			Source: source,
			Newest: newest,
		})
	})
}

// noBackupHint says what to do if the cluster has no backup to restore from.
func (x *restorer) noBackupHint(ctx context.Context) string {
	const hint = "name a backup or a file with --from"
	// Without the list, the short hint is still right.
	keyspaces, _ := x.Keyspaces(selection.With(ctx, selection.Names(x.name)))
	for _, k := range keyspaces {
		if k.Name == x.name && k.State == protocol.GroupLeaderless {
			return hint + "; the keyspace has no leader: if its quorum is lost for good, " + restorepoint.RecoverHint +
				"; if its nodes run, but no replica is intact, see 'flotilla explain majority_out_of_service'"
		}
	}
	return hint
}

// fromBackup restores the state that q selects in the continuous backup. ctx bounds only the
// requests that locate the backup.
func (x *restorer) fromBackup(ctx context.Context, q restorepoint.Request) error {
	source := q.SourceToRead()
	if q.ReadsEarlierTimeline() {
		x.sh.PrintNotes([]string{
			fmt.Sprintf("the backup has %s only in the earlier timeline %s, so that one is read", x.name, source.Timeline),
		})
	}
	reader, err := openNamedOrOwnBackup(ctx, x.Connection, source)
	if errors.Is(err, backupcheck.ErrNoBackup) {
		return exit.New(exit.Precondition, err, x.noBackupHint(ctx))
	}
	if err != nil {
		return err
	}
	defer func() { reader.Close() }() // Reopen may replace the reader.

	q.Reopen = func(ctx context.Context) (restorepoint.Backup, error) {
		next, err := openNamedOrOwnBackup(ctx, x.Connection, source)
		if err != nil {
			return nil, err
		}
		reader.Close()
		reader = next
		return next, nil
	}
	q.ShowListing = func(ctx context.Context) (context.Context, func()) { return ShowListing(ctx, x.sh) }
	bar := x.sh.Progress()
	bar.Waiting("reading the backup")
	point, err := restorepoint.Choose(x.BaseCtx, clusterOf(x.Connection), reader, q)
	bar.End()
	if err != nil {
		return classifyBackupError(x.classifyChoiceError(reader, err))
	}
	defer point.State.Close()

	x.sh.PrintNotes(point.Notes)
	if err := x.sendPoint(point); err != nil {
		return classifyBackupError(err)
	}
	// The restore is done, so this failure is only worth a note.
	if point.Settle(x.BaseCtx, clusterOf(x.Connection)) != nil {
		x.sh.PrintNotes([]string{
			"if status still warns that the cluster lacks these writes, run 'flotilla backup settle " + x.name + "'",
		})
	}
	return nil
}

// classifyChoiceError gives a refusal of restorepoint.Choose its exit code and next step.
func (x *restorer) classifyChoiceError(reader *backup.Reader, err error) error {
	const restoreLess = "nothing was changed; restore what the backup has with --revision %d"
	if e, ok := errors.AsType[*restorepoint.ReadError](err); ok {
		return suggestOtherTimelines(x.BaseCtx, reader, x.name, classifyInexactTime(e.Err, "--revision"))
	}
	if e, ok := errors.AsType[*restorepoint.EmptyError](err); ok {
		timeline, moment := e.Earlier.Flags(e.Timeline)
		return exit.New(exit.Precondition, e,
			fmt.Sprintf("nothing was changed; add %s for the earlier one, or --revision %d for the empty one",
				timeline+moment, backup.EmptyRevision))
	}
	if e, ok := errors.AsType[*restorepoint.NoBaseError](err); ok {
		return exit.New(exit.Precondition, e, "see why with 'flotilla status', or give an earlier time with --at")
	}
	if e, ok := errors.AsType[*restorepoint.BehindError](err); ok {
		return exit.New(exit.Precondition, e,
			fmt.Sprintf(restoreLess, e.Revision)+"; 'flotilla status' says whether the backup is catching up")
	}
	if e, ok := errors.AsType[*restorepoint.LostEndError](err); ok {
		return exit.New(exit.Corrupt, e, fmt.Sprintf(restoreLess, e.Revision))
	}
	return err
}

// sendPoint streams the chosen state to the cluster.
func (x *restorer) sendPoint(point *restorepoint.Point) error {
	state := point.State
	x.source, x.past, x.gapWarnings = point.Source, point.Past, point.Gaps
	if !point.HeedsNewest {
		x.lossWarnings = nil
	}
	// options.State says that the stream is in flotilla's format, and not a snapshot of etcd.
	// state.Avoided has notes on damaged objects that the replay has worked around.
	x.result = restoreResult{SavedRevision: state.Revision, Time: state.Time.UTC()}
	x.options.State = true
	x.result.Notes = append(x.result.Notes, state.Avoided...)
	from, to := io.Pipe()
	defer from.Close()

	go func() {
		buffered := bufio.NewWriterSize(to, protocol.MaxPieceBytes)
		_, err := state.WriteTo(buffered)
		to.CloseWithError(cmp.Or(err, buffered.Flush()))
	}()
	return x.send(from, 0, fmt.Sprintf("its revision %d, last changed at %s",
		state.Revision, x.result.Time.Format(TimeLayout)))
}

// fromFile restores from an archive, or from a snapshot of etcd. identityFiles open the cluster's
// own backup, in case the keyspace's last users must be read from it.
func (x *restorer) fromFile(path string, identityFiles []string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()

	x.result.File = path
	in := bufio.NewReaderSize(f, protocol.MaxPieceBytes)
	// A file that is no archive is taken for a snapshot of etcd, which the cluster checks.
	if lead, _ := in.Peek(archive.LeadBytes); !archive.Begins(lead) {
		var whole io.Reader
		x.source, whole, err = keyspacerestore.FromSnapshotOfEtcd(shell.Interruptible(x.BaseCtx, in))
		if err != nil {
			return err
		}
		return x.send(whole, shell.SizeOf(f), "the contents of "+path)
	}

	saved, err := archive.NewReader(in)
	if err != nil {
		return err
	}

	id, found := saved.Catalog().Keyspace(x.name)
	if !found {
		return exit.New(
			exit.Precondition,
			fmt.Errorf("%s has no keyspace %s", path, x.name),
			"see what it has: flotilla snapshot inspect "+textutil.ShellWord(path),
		)
	}

	x.source = keyspacerestore.FromArchive(saved, id)
	for {
		g, err := saved.Next() // The catalog lists the group, so the loop finds it before the end.
		if err != nil {
			return err
		}
		if g.Group == id {
			lastAuth := restorepoint.LastAuthInOwnBackup(clusterOf(x.Connection), x.name, identityFiles)
			x.options.State, x.past = true, &keyspacerestore.Past{LastInCluster: lastAuth}
			// The state may be older than the file, as when that was saved from a folder.
			written := saved.Manifest().Saved.Format(time.RFC3339)
			return x.send(g, int64(g.BodyLength), "its state in the file that was written at "+written)
		}
	}
}

// send streams the state from in to the cluster, once the user has confirmed the restore, and
// prints the result. size is the state's size for the progress bar, or 0 if it is unknown. what
// describes the state in messages.
func (x *restorer) send(in io.Reader, size int64, what string) (err error) {
	if x.options.State {
		x.head, in, err = peekHead(in)
		if err != nil {
			return err
		}
	}
	if x.head == nil || x.targetName != x.name {
		x.past = nil // The node refuses such a state, and a copy has clients of its own.
	} else if x.past != nil {
		x.past.Auth = x.head.Auth
	}
	if !x.options.Replace {
		x.lossWarnings = nil
	}

	x.sh.PrintNotes(x.lossWarnings)
	sent := &shell.ProgressWriter{
		Progress: x.sh.Progress(),
		Verb:     "sent",
		Total:    size,
		Next:     "the cluster checks and replicates it",
	}
	restored, err := keyspacerestore.Keyspace(x.BaseCtx, x.Client, keyspacerestore.Request{
		Name:          x.targetName,
		Options:       x.options,
		Source:        x.source,
		Past:          x.past,
		DataOnly:      x.dataOnly,
		OtherTenant:   x.otherTenant,
		Timeout:       x.Timeout,
		ConfirmAccess: x.confirmAccess,
		Confirm: func(replaces bool) error {
			if replaces {
				return x.confirmReplace(what)
			}
			return x.confirmNew()
		},
		Data: func() io.Reader { return io.TeeReader(shell.Interruptible(x.BaseCtx, in), sent) },
	})
	if e, ok := errors.AsType[*keyspacerestore.OtherTenantError](err); ok {
		hint := "nothing was changed; restore it under another name with --as NEW, "
		if e.IsFree {
			hint += "first run " + certauth.ReuseAdvice(e.Name) + ", "
		}
		err = exit.New(exit.Refused, err, hint+"or add --other-tenant if those clients are to have the keys and the saved users")
	}
	err = adviseOnUsers(err, x.name)
	if e, ok := errors.AsType[*keyspacerestore.RevokeError](err); ok {
		err = exit.New(exit.Classify(e.Err).Code, e, "nothing was restored; --data-only restores it without revocations, trust and settings")
	}

	sent.Progress.End()
	if err != nil {
		x.sh.PrintNotes(restored.Notes)
		return err
	}
	// The restore is done, so a closed stdout or stderr must not end the process.
	stop := shell.SurviveBrokenPipes()
	defer stop()

	imported := restored.Imported
	imported.Notes = slices.Concat(x.result.Notes, imported.Notes, restored.Notes)
	x.result.GivenBack = restored.Applied
	x.result.Withheld = restored.Withheld
	x.sh.PrintNotes(imported.Notes)
	result := x.result
	result.Name = x.targetName
	result.Group = imported.Group
	result.Revision = imported.Revision
	result.Notes = slices.Concat(x.lossWarnings, x.gapWarnings, imported.Notes)
	message := fmt.Sprintf("keyspace %s is restored to %s, and continues from revision %d",
		x.name, what, imported.Revision)
	if x.targetName != x.name {
		message = fmt.Sprintf("keyspace %s is a copy of %s with %s", x.targetName, x.name, what)
		if x.head != nil && x.head.Revision != imported.Revision {
			message += fmt.Sprintf(", and continues from revision %d", imported.Revision)
		}
	}
	return x.sh.ShowDone(x.Mode, message, result)
}

// adviseOnUsers adds the next step to a refusal that protects the users of the keyspace name. It
// returns any other error as it is.
func adviseOnUsers(err error, name string) error {
	var safeWay string
	switch {
	case errors.Is(err, keyspacerestore.ErrCannotKeepUsers):
		safeWay = "upgrade the nodes"
	case errors.Is(err, keyspacerestore.ErrUsersChanged):
		safeWay = "to keep the last users, first restore the backup's last state of " + name +
			", without --at or --revision, and then repeat this command without --as"
	case errors.Is(err, keyspacerestore.ErrUsersNeedKey):
		safeWay = "give its key with --identity FILE"
	case errors.Is(err, keyspacerestore.ErrUsersUnknown):
		safeWay = "check the users in a copy that you restore with --as NEW"
	default:
		return err
	}
	return exit.New(exit.Refused, err, "nothing was changed; "+safeWay+
		"; or add --saved-users, with which the saved passwords and rights work again")
}
