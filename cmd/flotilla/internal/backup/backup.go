package backup

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/progress"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/status/selection"
	"flotilla/internal/admin/status/serving"
	"flotilla/internal/format/stage"
	"flotilla/internal/operator/backupcheck"
	"flotilla/raft/wire"
	"flotilla/server/backup"

	"github.com/urfave/cli/v2"
)

// Command returns "flotilla backup", whose subcommands set up and examine the continuous backup.
// That backup has full copies of each keyspace (bases) and the changes that follow them, so that a
// keyspace can be restored to, say, ten minutes ago.
//
// The subcommands that read the backup also work without a cluster. withBackup (source.go) then
// gives them a Connection whose Client is nil.
func Command(sh *shell.Shell) *cli.Command {
	const from = "the backup's `LOCATION`, a directory or s3://BUCKET/PREFIX; then no cluster is needed (default: the cluster's)"
	return &cli.Command{
		Name: "backup", Usage: "back up all keyspaces continuously, to a directory or to S3",
		Subcommands: append([]*cli.Command{
			{
				Name: "configure", Usage: "start the continuous backup, or change its settings; an omitted flag keeps its value",
				Flags: connect.FlagsWithTimeoutHelp(connect.TransferTimeoutHelp, append(s3Flags("at each node"),
					cmdline.Text("to", "", "the `LOCATION`: a directory that all nodes share, or s3://BUCKET/PREFIX"),
					cmdline.Text("encrypt-to", "", "public `KEY[,KEY]` of age; any of their private keys opens the backup"),
					cmdline.Text("keep", "", "how far back a keyspace can be restored, a `DURATION` (at first: 30d)"),
					cmdline.Text("every", "", "the longest `DURATION` between saves of a large group of kv (at first: 1h)"),
					cmdline.Toggle("anew", "take a new base snapshot of every keyspace, as after objects were damaged, or in a directory that was emptied"),
					cmdline.Toggle("unencrypted", "turn off the backup's encryption"),
					shell.YesFlag(),
				)...),
				Action: sh.Action(backupConfigure),
			},
			{
				Name:   "show",
				Usage:  "show the settings",
				Flags:  connect.Flags(),
				Action: sh.Action(backupShow),
			},
			{
				Name:  "stop",
				Usage: "upload the last writes, and stop the continuous backup; what it has stored is kept",
				Flags: connect.Flags(shell.YesFlag(),
					cmdline.Toggle("force", "stop even if the last writes are not uploaded, as when the bucket is gone")),
				Action: sh.Action(backupStop),
			},
			{
				Name:      "list",
				ArgsUsage: "[NAME]",
				Usage:     "show the time range to which each keyspace can be restored",
				Flags:     sourceFlags(from),
				Action:    sh.Action(backupList),
			},
			{
				Name:  "lives",
				Usage: "list the timelines at a backup location, for --life; a restore or a recovery of a cluster starts a new one",
				Flags: connect.FlagsWithTimeoutHelp(
					connect.TransferTimeoutHelp,
					append(s3Flags("on this machine"), cmdline.Text("from", "",
						from))...,
				),
				Action: sh.Action(backupTimelines),
			},
			{
				Name:      "verify",
				ArgsUsage: "[NAME]",
				Usage: "test the backup by restoring it on this machine; " +
					"compares hashes with later base snapshots and the running keyspaces",
				Flags: sourceFlags(from, cmdline.Toggle(
					"latest",
					"only the newest state of the keyspaces that exist, from their newest bases",
				)),
				Action: sh.Action(backupVerify),
			},
			purgeCommand(sh, from),
			settleCommand(sh),
		}, pastCommands(sh)...),
	}
}

// backupSettings is the JSON form of the settings.
type backupSettings struct {
	Configured  bool     `json:"configured"`
	To          string   `json:"to,omitzero"`
	Endpoint    string   `json:"endpoint,omitzero"`
	Region      string   `json:"region,omitzero"`
	Credentials string   `json:"credentials,omitzero"`
	EncryptTo   []string `json:"encrypt_to,omitzero"`
	Keep        int64    `json:"keep_seconds,omitzero"`
	Every       int64    `json:"every_seconds,omitzero"`
}

func shownSettings(b catalog.Backup) backupSettings {
	return backupSettings{
		!b.IsZero(), b.To, b.Endpoint, b.Region, b.Credentials, b.Recipients, b.KeepSeconds, b.EverySeconds,
	}
}

func backupShow(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	return connect.WithClient(ctx, sh, s, func(ctx context.Context, c connect.Connection) error {
		b, err := c.BackupSettings(ctx)
		if err != nil {
			return err
		}
		if b.IsZero() {
			return sh.Show(c.Mode, "the cluster has no continuous backup", shownSettings(b))
		}

		t := shell.NewTable("setting", "value")
		for _, row := range [][2]string{
			{"to", b.To},
			{"s3-endpoint", b.Endpoint},
			{"s3-region", b.Region},
			{"credentials", b.Credentials},
			{"encrypt-to", strings.Join(b.Recipients, ",")},
			{"keep", formatSeconds(b.KeepSeconds)},
			{"every", formatSeconds(b.EverySeconds)},
		} {
			if row[1] != "" {
				t.Row(row[0], row[1])
			}
		}
		return sh.Show(c.Mode, t.String(), shownSettings(b))
	})
}

func backupStop(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	yes, force := s.On("yes"), s.On("force")
	return connect.WithClient(ctx, sh, s, func(ctx context.Context, c connect.Connection) error {
		was, err := c.BackupSettings(ctx)
		// Send the request even if was is zero, because the node that answered may not know of the
		// backup yet.
		if err == nil {
			l := shell.Loss{
				Question: "Stop the backup?",
				Costs:    stopCosts(was),
				Yes:      yes || force,
			}
			if force && !was.IsZero() {
				l.Costs = append(l.Costs, "the backup may lack the last writes")
			}
			// The node asks every group, which can take longer than --timeout.
			err = sh.ConfirmAndRun(c.BaseCtx, l, func() error {
				if force {
					return c.ForceStopBackup(c.BaseCtx)
				}
				err := c.ConfigureBackup(c.BaseCtx, catalog.Backup{})
				if e, ok := errors.AsType[*client.Error](err); ok {
					e.Op = "stop the backup" // To the client, a stop is a change of the settings.
				}
				return err
			})
		}
		if err != nil {
			return err
		}

		if was.IsZero() {
			return sh.ShowDone(c.Mode, "the cluster has no continuous backup, so there was nothing to stop",
				backupSettings{})
		}
		return sh.ShowDone(c.Mode, "the backup has stopped; what it has stored is kept, and no longer expires",
			backupSettings{})
	})
}

// readOptionalName returns the only argument, or "" without one.
func readOptionalName(s *cmdline.Settings) string {
	return strings.Join(shell.ReadKeyspaceNames(s, len(s.Args)), "")
}

// listedSpan is the JSON form of a line of "backup list". A span is a stretch of a keyspace's
// history that the backup has without a gap. Behind is the age in seconds of the oldest change that
// is not shipped yet. It is set only for the last span of a running keyspace.
type listedSpan struct {
	backup.Span
	Behind *float64 `json:"behind_seconds,omitempty"`
}

func backupList(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	name := readOptionalName(s)
	return withBackup(ctx, sh, s, func(c connect.Connection, r *backup.Reader) error {
		runningKeyspaces, clusterHasAny := clusterOf(c).SurveyName(c.BaseCtx, name)
		listing, endListing := ShowListing(c.BaseCtx, sh)
		spans, err := r.List(listing, name)
		endListing()
		if err != nil {
			return err
		}
		if len(spans) == 0 && name != "" {
			// A running keyspace will be shipped only to the cluster's current timeline (its
			// history since the last restore or recovery). With --life, another timeline may be
			// meant, so do not suggest waiting for the keyspace.
			if s.Given("life") {
				runningKeyspaces = nil
			}
			return suggestOtherTimelines(c.BaseCtx, r, name, notInBackup(name, runningKeyspaces))
		}

		if name != "" && clusterHasAny {
			addRenamed(c, runningKeyspaces, name, spans)
		}
		t := shell.NewTable("name", "from", "to", "revisions", "size", "note")
		t.MinorIfBlank("note").Minor("size", "revisions", "from")
		for i, span := range spans {
			replaced := i+1 < len(spans) && spans[i+1].Name == span.Name
			line, note := describeSpan(span, replaced, runningKeyspaces, clusterHasAny)
			t.Row(span.Name, span.From.Format(TimeLayout), span.To.Format(TimeLayout),
				fmt.Sprintf("%d to %d", span.FromRevision, span.ToRevision), progress.Size(span.Bytes), note)
			if c.Mode == "json" {
				err = errors.Join(err, shell.PrintJSON(sh.Out, line))
			}
		}

		if c.Mode == "json" {
			return err
		}
		return sh.PrintTable(t)
	})
}

// describeSpan returns a span's line of "backup list", and the note that the table shows for it.
// replaced says that a later span has the same name. clusterHasAny says that a cluster has
// answered, and has keyspaces.
func describeSpan(
	span backup.Span,
	replaced bool,
	running map[wire.GroupID]protocol.KeyspaceStatus,
	clusterHasAny bool,
) (line listedSpan, note string) {
	line = listedSpan{Span: span}
	k := running[span.Group] // zero if the cluster has no such group
	shippedMore := k.Name == span.Name && backupcheck.MissingObjects(k, span.ToRevision) != nil
	goneFromCluster := clusterHasAny && k.Name == ""
	switch {
	case span.Gap:
		return line, "a gap follows"
	case span.Lost || shippedMore:
		line.Lost = true
		return line, "later objects were uploaded, but are missing"
	case replaced:
		return line, "replaced"
	case span.Deleted || goneFromCluster:
		return line, "deleted"
	case LagUnknown(k):
		return line, "no leader: later writes may be missing"
	case k.Backup == nil:
		return line, ""
	case k.Backup.BehindSeconds == 0:
		line.Behind = new(0.0)
		return line, "up to date"
	}
	line.Behind = &k.Backup.BehindSeconds
	return line, fmt.Sprintf("%.0f s behind", k.Backup.BehindSeconds)
}

// notInBackup returns the error for a keyspace that the backup does not contain. It wraps
// backup.ErrNoMoment, which means that the backup lacks the state that was asked for. If the
// keyspace is running, its first upload has probably not finished. A listing looks the same after
// the loss of its only base, so the error names both if the keyspace reports an upload.
func notInBackup(name string, running map[wire.GroupID]protocol.KeyspaceStatus) error {
	if err := underFormerName(name, running); err != nil {
		return err
	}
	for _, k := range running {
		if k.Name == name && (k.Backup == nil || k.Backup.Revision == 0) {
			return fmt.Errorf("%w: keyspace %s is not backed up yet; try again shortly, and if this lasts see 'flotilla status'",
				backup.ErrNoMoment, name)
		}
		if k.Name == name {
			return fmt.Errorf("%w: keyspace %s is not backed up yet, or the backup has lost its base; "+
				"try again shortly, and if this lasts see 'flotilla status' and 'flotilla backup verify %s'",
				backup.ErrNoMoment, name, name)
		}
	}
	if stage.MayBeTemporary(name) {
		return fmt.Errorf("%w: it has no keyspace %s, and lists one that is set aside under its real name",
			backup.ErrNoMoment, name)
	}
	return fmt.Errorf("%w: it has no keyspace %s", backup.ErrNoMoment, name)
}

// underFormerName returns an error if name is that of a running keyspace that has lost its own.
// Such a keyspace is never uploaded under its present name.
func underFormerName(name string, running map[wire.GroupID]protocol.KeyspaceStatus) error {
	for _, k := range running {
		if at, former := serving.StageOf(k); k.Name == name && at.HasLostName() {
			return fmt.Errorf("%w: whatever it has of %s is under the former name, as group %d; see 'flotilla backup list %s'",
				backup.ErrNoMoment, name, k.Group, former)
		}
	}
	return nil
}

// liveHashes returns the state hashes of the running keyspaces, for "backup verify" to compare
// with. An empty name means all keyspaces. There are no hashes if the backup is of another cluster.
// Before it returns, it waits a while for the backup to reach the hashed states.
func liveHashes(c connect.Connection, name string, cluster wire.ClusterID) map[wire.GroupID]flotilla.StateHash {
	if c.Client == nil {
		return map[wire.GroupID]flotilla.StateHash{}
	}
	st, err := c.Status(selection.With(c.BaseCtx, selection.Set{}))
	if err != nil || st.ClusterID != cluster.String() {
		return map[wire.GroupID]flotilla.StateHash{}
	}

	var wanted []protocol.KeyspaceStatus
	for _, k := range runningKeyspaces(c, name) {
		// The backup has nothing under the temporary name of a keyspace that is set aside.
		isNamed := k.Name == name && !serving.IsSetAside(k)
		if canBeCompared(k) && (name == "" || isNamed) {
			wanted = append(wanted, k)
		}
	}
	hashes := hashKeyspaces(c.BaseCtx, wanted, c.HashKeyspace)
	clusterOf(c).AwaitShipping(c.BaseCtx, name, time.Now())
	return hashes
}

// Hashing a small keyspace takes little but round trips, so up to hashSlots are hashed at a time. A
// large one keeps a node's disk and CPU busy, and takes another slot for each bytesPerHashSlot.
const (
	hashSlots        = 32
	bytesPerHashSlot = 2 << 20
)

// hashKeyspaces calls hash for the keyspaces concurrently. It leaves out those for which it fails.
func hashKeyspaces(
	ctx context.Context,
	keyspaces []protocol.KeyspaceStatus,
	hash func(ctx context.Context, name string) (protocol.StateHash, error),
) map[wire.GroupID]flotilla.StateHash {
	answers := make([]protocol.StateHash, len(keyspaces))
	slots := semaphore.NewWeighted(hashSlots)
	var hashing sync.WaitGroup
	for i, k := range keyspaces {
		weight := min(1+max(k.SizeBytes, 0)/bytesPerHashSlot, hashSlots)
		if slots.Acquire(ctx, weight) != nil {
			break
		}
		hashing.Go(func() {
			defer slots.Release(weight)
			if h, err := hash(ctx, k.Name); err == nil {
				answers[i] = h
			}
		})
	}
	hashing.Wait()

	hashes := map[wire.GroupID]flotilla.StateHash{}
	for _, h := range answers {
		if len(h.Sum) == 32 {
			hashes[h.Group] = flotilla.StateHash{
				Group: h.Group,
				Index: h.Index,
				Sum:   [32]byte(h.Sum),
			}
		}
	}
	return hashes
}

// canBeCompared reports whether k is backed up, and has a leader to hash it. Without the second
// condition, "backup verify" would run into a timeout for each keyspace that has lost its quorum.
// It would then be slowest in a disaster.
func canBeCompared(k protocol.KeyspaceStatus) bool {
	return k.Backup != nil && serving.HasLeader(k.State)
}

// verifiedSpan is the JSON form of a line of backup verify.
type verifiedSpan struct {
	backup.Verdict
	lag
	Intact bool   `json:"sound"`
	Error  string `json:"error,omitzero"`
}

// backupVerify restores the backup on this machine, and prints a verdict for each span and for each
// saved group that is not a keyspace. If a cluster is running, it also checks that the backup
// reaches the revisions that the cluster has shipped, and says how far it is behind (verifylag.go).
func backupVerify(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	name := readOptionalName(s)
	verify := (*backup.Reader).Verify
	if s.On("latest") {
		verify = (*backup.Reader).VerifyLatest
	}

	return withBackup(ctx, sh, s, func(c connect.Connection, r *backup.Reader) error {
		live := liveHashes(c, name, r.Cluster())
		runningKeyspaces, clusterHasAny := clusterOf(c).SurveyName(c.BaseCtx, name)
		tally := verifyTally{
			sh:            sh,
			mode:          c.Mode,
			running:       runningKeyspaces,
			clusterHasAny: clusterHasAny,
			reached:       map[wire.GroupID]int64{},
		}
		listing, endListing := ShowListing(c.BaseCtx, sh)
		ahead := newAheadCheck(c, name)
		err := verify(r, listing, name, live, func(v backup.Verdict) {
			endListing()
			if !tally.isAwaited(v) {
				tally.report(ahead.judge(c.BaseCtx, v, live[v.Group].Index))
			}
		})
		endListing()
		if err != nil {
			return err
		}

		for id := range live {
			tally.checkReached(id, runningKeyspaces[id])
		}
		tally.checkDeletions(c, r)
		tally.checkLags(name)
		if err := underFormerName(name, runningKeyspaces); err != nil && tally.verdicts == 0 {
			return err
		}
		return tally.result()
	})
}

// verifyTally prints the verdicts of "backup verify", and sums them up.
type verifyTally struct {
	sh       *shell.Shell
	mode     string // the output format
	verdicts int
	failures []error
	// running has the cluster's keyspaces as they were before the backup was read, or at least
	// those of the name that is verified. clusterHasAny says that a cluster has any, of any name.
	running       map[wire.GroupID]protocol.KeyspaceStatus
	clusterHasAny bool
	// reached has the highest revision at which a reported span of each group ends.
	reached map[wire.GroupID]int64
	// matched has the groups whose backup has the hash of the running keyspace.
	matched []wire.GroupID
}

// report prints and counts one verdict.
func (t *verifyTally) report(v backup.Verdict) {
	line := verifiedSpan{Verdict: v, lag: t.lagAfter(v), Intact: v.Err == nil}
	t.verdicts++
	if v.Err != nil {
		t.failures = append(t.failures, v.Err)
		line.Error = v.Err.Error()
	}
	if v.Live {
		t.matched = append(t.matched, v.Group)
	}
	t.reached[v.Group] = max(t.reached[v.Group], v.ToRevision)
	text := describeVerification(v)
	if behind := line.lag.describe(); behind != "" && v.Err == nil {
		text += "; " + behind
	}
	// The exit code carries the result even if printing fails.
	_ = t.sh.Show(t.mode, text, line)
}

// checkReached reports a failure if the cluster has shipped the keyspace k, whose group is id,
// further than the backup reaches.
func (t *verifyTally) checkReached(id wire.GroupID, k protocol.KeyspaceStatus) {
	if err := backupcheck.MissingObjects(k, t.reached[id]); err != nil {
		span := backup.Span{Name: k.Name, Group: id, ToRevision: t.reached[id]}
		t.report(backup.Verdict{Span: span, Err: err})
	}
}

// result returns the error with which the command ends, or nil if all verdicts were good.
func (t *verifyTally) result() error {
	if t.verdicts == 0 {
		return fmt.Errorf("%w: there is nothing to verify", backup.ErrNoMoment)
	}
	if len(t.failures) == 0 {
		return nil
	}
	// checkLags reports last, so no other fault has come before.
	if errors.Is(t.failures[0], errOverdue) {
		return overdueError(t.failures[0])
	}
	// The backup is not shown to be corrupt if the private key does not fit, or if no failure is
	// due to damaged or missing data.
	if errors.Is(t.failures[0], backup.ErrKey) || !slices.ContainsFunc(t.failures, backup.IsUnsound) {
		return t.failures[0]
	}
	advice := "if the fault is in the newest part of a keyspace's backup, run 'flotilla backup configure --anew'; " +
		"older faults, and those of a deleted keyspace, stay until they expire or are purged"
	// A new base in the same folder would not help, because a restore refuses the whole name.
	if errors.Is(errors.Join(t.failures...), backup.ErrMixed) {
		advice = "stop the other cluster or the lost nodes that upload here, and continue in another directory or prefix " +
			"with 'flotilla backup configure --to'; keep this one for earlier points in time"
	}
	return exit.New(
		exit.Corrupt,
		fmt.Errorf("%d of %d parts of the backup failed verification; the first: %w",
			len(t.failures), t.verdicts, t.failures[0]),
		advice,
	)
}

// describeVerification returns the line that "backup verify" prints for v. v.Bytes is 0 if nothing
// stored could be described. The verdict is about one of these:
//   - With a Name and Bytes, a span of a keyspace.
//   - With a Name only, a keyspace whose data is missing.
//   - With Bytes only, a saved group that is not a keyspace.
//   - With neither, such a group that is missing (ErrNoMoment), or else an unreadable pack.
func describeVerification(v backup.Verdict) string {
	what := fmt.Sprintf("keyspace %s, revisions %d to %d", v.Name, v.FromRevision, v.ToRevision)
	switch {
	case v.Name != "" && v.Bytes == 0:
		what = "keyspace " + v.Name
	case v.Bytes == 0 && errors.Is(v.Err, backup.ErrNoMoment):
		what = fmt.Sprintf("group %d", v.Group)
	case v.Name == "" && v.Bytes == 0:
		what = "a pack"
	case v.Name == "":
		what = fmt.Sprintf("group %d, saved at %s", v.Group, v.To.Format(TimeLayout))
	}
	if v.Err != nil {
		return fmt.Sprintf("FAULT  %s: %v", what, v.Err)
	}

	if v.Compared > 0 {
		what += fmt.Sprintf("; later bases with the same hash: %d", v.Compared)
	}
	if v.Live {
		what += "; the running keyspace has the same hash"
	}
	if v.Clock != "" {
		what += "; " + v.Clock
	}
	return "sound  " + what
}

// LagUnknown reports whether k claims that its backup is up to date, but has no leader to confirm
// that. The unreachable replicas may have acknowledged later writes.
func LagUnknown(k protocol.KeyspaceStatus) bool {
	leaderless := k.State == protocol.GroupLeaderless || k.State == protocol.GroupElecting
	return leaderless && k.Backup != nil && k.Backup.BehindSeconds == 0
}
