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
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/status/selection"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/internal/format/state"
	"flotilla/internal/operator/keyspacerestore"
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
// keyspacerestore has the safety rules; restorer adds the warnings and confirmations.
//
// Most warnings say that the restore would lose writes. For example, the user asks for the latest
// state, but the keyspace's leader has not yet shipped (uploaded) the last minute to the backup.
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
	// newestCopy is the newest state of the keyspace that the cluster itself has found in the
	// backup. The cluster looks only if the keyspace has no quorum, or was lost in a recovery.
	// lossWarnings are printed if an older state is restored.
	newestCopy   ops.BackupCopy
	lossWarnings []string
	// gapWarnings say that later writes may be at another place of the backup.
	gapWarnings []string
	// presentTimeline is set if the user wants the latest state of whichever timeline the cluster
	// writes to. It has the flags for reading that.
	presentTimeline *backup.Source
	// group is the value of --group, or 0. named has the place and the timeline that the user has
	// given.
	group wire.GroupID
	named backup.Source
	// readsOwn says that the backup is the cluster's own, and that the cluster has not lost the
	// keyspace.
	readsOwn bool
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
	x.group, x.named = wire.GroupID(s.Number("group", 1, wire.MaxNumber)), source
	if x.group != 0 && x.options.Replace {
		s.Refuse("--group needs --as, since that keyspace may be another tenant's than the last one of the name")
	}
	// --from names a file unless it is a bucket or a directory.
	info, err := os.Stat(source.URL)
	fromFile := source.URL != "" && !bucket.IsS3(source.URL) && (err != nil || !info.IsDir())
	if fromFile && moment != (backup.Moment{}) {
		s.Refuse("a file holds only one point in time: --at and --revision need the continuous backup")
	} else if fromFile && x.group != 0 {
		s.Refuse("a file holds only one keyspace of a name: --group needs the continuous backup")
	}

	return connect.WithClient(ctx, sh, s, func(ctx context.Context, c connect.Connection) error {
		x.Connection = c
		x.newestCopy, x.lossWarnings = c.BackupOf(x.name)
		if fromFile {
			return exit.ClassifyFileError(x.fromFile(s.Text("from")))
		}

		// A recovery of the cluster starts a new timeline, a separate history in the backup. A
		// keyspace that has had no quorum since then is only in the earlier timeline
		// (newestCopy.Earlier). Read that timeline, unless the user has named a backup.
		inEarlierTimeline := x.newestCopy.Earlier && source.URL == "" && source.Cluster == "" && source.Timeline == ""
		if inEarlierTimeline {
			source.Timeline = x.newestCopy.Timeline
			sh.PrintNotes([]string{
				fmt.Sprintf("the backup has %s only in an earlier history, so life %s is read", x.name, source.Timeline),
			})
		}

		if source.URL == "" && source.Cluster == "" && source.Timeline == "" && moment == (backup.Moment{}) {
			x.presentTimeline = &source
		}
		r, err := openNamedOrOwnBackup(ctx, c, source)
		if errors.Is(err, errNoBackup) {
			return exit.New(exit.Precondition, err, x.noBackupHint(ctx))
		}
		if err != nil {
			return err
		}
		defer r.Close()
		// The running cluster ships this keyspace to the backup that is being read if that backup
		// is its own, and it still has the keyspace.
		x.readsOwn = !x.isLostKeyspace(r) && isOwnBackup(c, r, source)
		clusterShips := x.group == 0 && (x.readsOwn || (inEarlierTimeline && !x.isLostKeyspace(r)))
		return classifyBackupError(x.fromBackup(r, moment, clusterShips))
	})
}

// isLostKeyspace reports whether the keyspace is only in the backup (newestCopy.Only), in the
// timeline that r reads. The cluster's catalog lacks it, so the cluster cannot say how far it is
// shipped.
func (x *restorer) isLostKeyspace(r *backup.Reader) bool {
	return x.newestCopy.Only && x.newestCopy.Timeline == r.Timeline()
}

// recoverHint names the command that recovers a keyspace from a surviving replica.
const recoverHint = "run 'flotilla cluster recover' with the nodes that are gone"

// noBackupHint says what to do if the cluster has no backup to restore from.
func (x *restorer) noBackupHint(ctx context.Context) string {
	const hint = "name a backup or a file with --from"
	// Without the list, the short hint is still right.
	keyspaces, _ := x.Keyspaces(selection.With(ctx, selection.Names(x.name)))
	for _, k := range keyspaces {
		if k.Name == x.name && k.State == protocol.GroupLeaderless {
			return hint + "; the keyspace has no leader: if its quorum is lost for good, " + recoverHint +
				"; if its nodes run, but no replica is intact, see 'flotilla explain majority_out_of_service'"
		}
	}
	return hint
}

// survivorNotes returns a warning if a recovery would lose fewer writes than this restore. That is
// so if the user restores the latest state while the keyspace has no leader, and a surviving
// replica is ahead of backupRevision. The replica's node could not upload those writes.
func survivorNotes(live protocol.KeyspaceStatus, m backup.Moment, backupRevision int64) []string {
	if m != (backup.Moment{}) || live.State != protocol.GroupLeaderless || live.Revision <= backupRevision {
		return nil
	}
	return []string{
		fmt.Sprintf(
			"the backup ends at revision %d, but a surviving replica has revision %d; to lose less, %s instead "+
				"(once this restore is done, that replica is in %s-replaced-%d)",
			backupRevision,
			live.Revision,
			recoverHint,
			live.Name,
			live.Group,
		),
	}
}

// fromBackup restores the keyspace from the continuous backup to moment, or to its latest state if
// moment is zero. clusterShips says that the running cluster writes the keyspace to this backup,
// and so can tell whether the latest changes have been shipped.
//
// It waits for those changes, reads the state, checks that this is the state that the user means,
// and sends it. The checks compare group ids: a keyspace gets a new group whenever it is restored
// or created again, so different groups mean different keyspaces of one name.
func (x *restorer) fromBackup(reader *backup.Reader, moment backup.Moment, clusterShips bool) error {
	bar := x.sh.Progress()
	defer bar.End()
	shippedUpTo := cmp.Or(moment.Time, time.Now())
	bar.Waiting("reading the backup")
	// live is the status of the running keyspace. It stays zero unless clusterShips is set and the
	// keyspace exists. live.Backup says how far it is shipped, and is nil if that is unknown.
	var live protocol.KeyspaceStatus
	if clusterShips {
		if x.hasShippedRevision(moment.Revision) {
			shippedUpTo = time.Time{} // no change is older than this, so nothing is waited for
		}
		live = x.awaitLive(shippedUpTo)
		next, err := x.openIfTimelineChanged(reader)
		if err != nil {
			return err
		} else if next != nil {
			defer next.Close()
			reader, live = next, x.awaitLive(time.Now())
		}
	}

	state, err := x.readWholeState(reader, moment, live.Group)
	if err != nil {
		return err
	}
	defer state.Close()
	// The user wants the latest state, and that is of a keyspace that was never written to.
	if moment == (backup.Moment{}) && x.group == 0 && state.Revision == backup.EmptyRevision {
		if err := x.refuseIfEarlierHadData(reader); err != nil {
			return err
		}
	}

	bar.End()

	if err := x.checkAgainstLive(state, live, moment, shippedUpTo); err != nil {
		return err
	}
	earlierOnPurpose := clusterShips && moment != (backup.Moment{})
	isNewest := state.Group == x.newestCopy.Group && state.Revision >= x.newestCopy.Revision
	nodeCannotRead := clusterShips && x.newestCopy.Timeline == ""
	if earlierOnPurpose || isNewest || nodeCannotRead {
		// Drop the cluster's warnings about later writes in these cases:
		//   - The user has chosen an earlier point on purpose.
		//   - The state is the newest one, so there are no later writes.
		//   - The node could not read the backup, and has warned only as a precaution. This command
		//     has been able to read it.
		x.lossWarnings = nil
	}
	x.noteGaps(state, live, moment)
	x.past = x.pastOfBackup(reader, moment, clusterShips)
	if x.named.URL != "" && state.Latest {
		// A note that cannot be read must not keep the keyspace from being restored.
		if warning, _ := reader.Moved(x.BaseCtx); warning != "" {
			x.warnOfGap(warning)
		}
	}
	if err := x.sendState(reader, state, clusterShips); err != nil {
		return err
	}
	if x.named.Timeline != "" || (moment == (backup.Moment{}) && x.presentTimeline == nil) {
		x.settleRestored(reader, state)
	}
	return nil
}

// openIfTimelineChanged returns a reader of the cluster's present timeline, if that is wanted and
// is no longer the one that was opened. The changes that were waited for have then gone to the new
// timeline. Otherwise it returns nil.
func (x *restorer) openIfTimelineChanged(opened *backup.Reader) (*backup.Reader, error) {
	if x.presentTimeline == nil {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(x.BaseCtx, x.Timeout)
	defer cancel()
	// The first timeline has no id in the settings. If they cannot be read, keep the opened
	// timeline.
	settings, err := x.BackupSettings(ctx)
	if err != nil || settings.Timeline == "" || settings.Timeline == opened.Timeline() {
		return nil, nil
	}
	return openNamedOrOwnBackup(ctx, x.Connection, *x.presentTimeline)
}

// hasShippedRevision reports whether the running keyspace has shipped the given revision. It is
// false for 0, which means that the user has named no revision.
func (x *restorer) hasShippedRevision(revision int64) bool {
	for _, k := range runningKeyspaces(x.Connection, x.name) {
		if k.Name == x.name && k.Backup != nil && revision > 0 && revision <= k.Backup.Revision {
			return true
		}
	}
	return false
}

// awaitLive waits a limited time until the backup has the changes made before shippedUpTo. It
// returns the status of the running keyspace, which is zero if there is none.
func (x *restorer) awaitLive(shippedUpTo time.Time) (live protocol.KeyspaceStatus) {
	for _, k := range awaitShipping(x.Connection, x.name, shippedUpTo) {
		if k.Name == x.name {
			live = k
		}
	}
	return live
}

// checkAgainstLive compares the state from the backup with the running keyspace. It refuses a state
// that is probably not what the user means, and warns of writes that were never shipped.
func (x *restorer) checkAgainstLive(
	state *backup.State,
	live protocol.KeyspaceStatus,
	moment backup.Moment,
	shippedUpTo time.Time,
) error {
	// If the state's group is not the live one, the state is of an earlier keyspace of this name.
	// The exception is the group of x.newestCopy, which may be a later keyspace that the cluster
	// has lost.
	if live.Group != 0 && state.Group != live.Group && state.Group != x.newestCopy.Group {
		if err := x.checkEarlierKeyspace(state, live, moment); err != nil {
			return err
		}
	}
	// Check a state that is the last that the backup has (state.Latest) of the live keyspace.
	// Refuse if the cluster has shipped later revisions, whose objects must then have gone missing.
	// Warn if later writes were never shipped.
	if state.Latest && state.Group == live.Group && moment.Revision == 0 {
		if err := missingObjects(live, state.Revision); err != nil {
			return exit.New(exit.Corrupt, err, fmt.Sprintf(
				"nothing was changed; restore what the backup has with --revision %d",
				state.Revision,
			))
		}
		x.sh.PrintNotes(survivorNotes(live, moment, state.Revision))
		if lagsBehind(live.Backup, shippedUpTo) {
			x.sh.PrintNotes([]string{
				fmt.Sprintf("the backup is %.0f s behind, and ends before that time", live.Backup.BehindSeconds),
			})
		}
	}
	return nil
}

// noteGaps warns if the backup may lack writes that came after state.
func (x *restorer) noteGaps(state *backup.State, live protocol.KeyspaceStatus, moment backup.Moment) {
	// A Successor is a later group of this name, of which the backup has no data. It is 0 if there
	// is none.
	if state.Successor != 0 {
		note := fmt.Sprintf("%s was restored or re-created after this state, and the backup has nothing of that group %d",
			x.name, state.Successor)
		x.sh.PrintNotes([]string{note})
	}

	if state.Absence != nil {
		x.warnOfGap(state.Absence.Describe(x.name))
	}

	// The requested time may lie after state.Complete, the last moment for which the backup is
	// known to be complete. Warn of that, unless the live keyspace is healthy and has itself
	// reported how far it is shipped.
	confirmed := state.Group == live.Group && live.Backup != nil && hasHealthyGroup(live)
	if state.Latest && moment.Time.After(state.Complete) && !confirmed {
		note := fmt.Sprintf("the backup of %s is known to be complete only up to %s: a write between then and the requested time would be missing",
			x.name, state.Complete.Format(TimeLayout))
		x.sh.PrintNotes([]string{note})
	}
}

// warnOfGap prints a warning before the question, and keeps it for the result.
func (x *restorer) warnOfGap(warning string) {
	x.gapWarnings = append(x.gapWarnings, warning)
	x.sh.PrintNotes([]string{warning})
}

// sendState streams state, which reader has read, to the cluster.
func (x *restorer) sendState(reader *backup.Reader, state *backup.State, clusterShips bool) error {
	// options.State says that the stream is in flotilla's format, and not a snapshot of etcd.
	// state.Avoided has notes on damaged objects that the replay has worked around.
	x.result = restoreResult{SavedRevision: state.Revision, Time: state.Time.UTC()}
	x.options.State = true
	x.result.Notes = append(x.result.Notes, state.Avoided...)
	x.source = keyspacerestore.FromBackup(reader, x.name, state, clusterShips)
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

// refuseIfEarlierHadData is called if the latest state is empty. It refuses the restore if an
// earlier keyspace of the same name had data, because the user most likely wants that one.
func (x *restorer) refuseIfEarlierHadData(r *backup.Reader) error {
	earlier, found, err := r.LastWritten(x.BaseCtx, x.name)
	if err != nil || !found {
		return err
	}
	timeline, moment := earlier.Flags(r.Timeline())
	return exit.New(exit.Precondition,
		fmt.Errorf("the last keyspace %s was never written to, but the backup has an earlier one up to revision %d",
			x.name, earlier.Revision),
		fmt.Sprintf("nothing was changed; add %s for the earlier one, or --revision %d for the empty one",
			timeline+moment, backup.EmptyRevision))
}

// checkEarlierKeyspace is called if state belongs to an earlier keyspace of the same name.
// Restoring it is right only if the live keyspace did not exist yet at m. The function either
// refuses the restore, or prints a note.
func (x *restorer) checkEarlierKeyspace(state *backup.State, live protocol.KeyspaceStatus, m backup.Moment) error {
	// The earlier keyspace may have been found only because the backup lacks the live one. Refuse
	// in the two cases where that is so:
	//   - The user wants the latest state.
	//   - The user wants a time that the live keyspace's backup has not reached, and nothing of
	//     that keyspace has been shipped at all.
	wantsLatest := m == (backup.Moment{})
	if wantsLatest || (!m.Time.IsZero() && lagsBehind(live.Backup, m.Time) && live.Backup.Shipped.IsZero()) {
		return exit.New(
			exit.Precondition,
			fmt.Errorf("the backup has no base snapshot of the keyspace that is called %s now, only of an earlier one",
				x.name),
			"see why with 'flotilla status', or give an earlier time with --at",
		)
	}
	x.sh.PrintNotes([]string{
		fmt.Sprintf("that time is before %s was last restored or re-created: it was group %d then",
			x.name, state.Group),
	})
	return nil
}

// fromFile restores from an archive, or from a snapshot of etcd.
func (x *restorer) fromFile(path string) error {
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
			x.options.State, x.past = true, &keyspacerestore.Past{LastInCluster: x.lastAuthInOwnBackup}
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
