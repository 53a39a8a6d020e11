package disaster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/client"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/stage"
	"flotilla/internal/operator/keyspacerestore"
	"flotilla/internal/sys/crashpoint"
	"flotilla/internal/util/byteio"
	"flotilla/raft/wire"
	"flotilla/server/backup"
)

// BackupOptions configure how `flotilla cluster recover` reads the cluster's backup.
type BackupOptions struct {
	// Source gives the backup's location and private keys. If it has no URL, the location is taken
	// from the cluster's settings. Its fields Cluster and Timeline are ignored.
	Source backup.Source
	// Timeout and WithoutBackup must have the same values as in the recovery's Request. Timeout
	// limits each call to the cluster.
	Timeout       time.Duration
	WithoutBackup bool
}

// Bucket implements Backup. It reads the cluster's backup from the machine on which the command
// runs, and restores the groups whose backup is newer than their surviving replicas. It serves one
// recovery, and must be closed.
//
// The nodes have already compared the backup with the survivors. Each group arrives as an
// ops.GroupRecovery, whose field Backup describes the copy to restore. Check tests whether those
// copies can be restored, and Restore restores them. Both report through the group: they set Done
// if nothing is left to do, or Problem if the operator must act.
//
// A timeline is one history of the cluster in the bucket. Different groups may come from
// different timelines.
type Bucket struct {
	cluster *client.Client
	options BackupOptions
	// isDryRun and acceptsLoss are those of the recovery's Request.
	isDryRun, acceptsLoss bool
	// location is the result of Locate.
	location ops.BackupLocation
	// readers caches an open reader for each timeline.
	readers map[string]*backup.Reader
	// deleted has the keyspaces that only the backup knows, and that were deleted before the loss.
	deleted map[string]bool
	// interrupted has the groups whose last restore may succeed if it is repeated (see repeat.go).
	interrupted map[wire.GroupID]bool
	// unrepeated says why Restrict has failed, and what to do about it, by lostChange.keyspace.
	unrepeated map[string]string
	// hasLostChanges is set if the backup has changes that a recovery of group 0 has lost. Finish,
	// the last step of a recovery, then has to report them.
	hasLostChanges bool
	// lostKeyspaces has the keyspaces among those changes.
	lostKeyspaces []ops.BackupCopy
}

// NewBackup returns the Bucket for the cluster that c is connected to. The backup is not opened
// until it is needed.
func NewBackup(c *client.Client, o BackupOptions) *Bucket {
	o.Timeout = cmp.Or(o.Timeout, time.Minute)
	return &Bucket{
		cluster:     c,
		options:     o,
		readers:     map[string]*backup.Reader{},
		deleted:     map[string]bool{},
		interrupted: map[wire.GroupID]bool{},
		unrepeated:  map[string]string{},
	}
}

// Begin implements Backup.
func (b *Bucket) Begin(q Request) {
	b.cluster = b.cluster.Shunning(q.lostNodes())
	b.isDryRun, b.acceptsLoss = q.DryRun, q.AcceptLoss
}

// Close frees the connections to the bucket.
func (b *Bucket) Close() {
	for _, r := range b.readers {
		r.Close()
	}
}

// call makes one request to the cluster, with the configured timeout.
func (b *Bucket) call(ctx context.Context, request func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, b.options.Timeout)
	defer cancel()
	return request(ctx)
}

// open returns a new reader for one timeline of the backup.
func (b *Bucket) open(ctx context.Context, timeline string) (r *backup.Reader, _ error) {
	source := b.options.Source
	if source.URL == "" {
		err := b.call(ctx, func(ctx context.Context) error {
			settings, err := b.cluster.BackupSettings(ctx)
			source = keyspacerestore.Locate(source, settings)
			return err
		})
		if err != nil {
			return nil, err
		}
	}
	source.Cluster, source.Timeline = "", timeline
	return backup.Open(ctx, source)
}

// reader returns the cached reader for a timeline, and opens it on first use.
func (b *Bucket) reader(ctx context.Context, timeline string) (r *backup.Reader, err error) {
	r = b.readers[timeline]
	if r == nil {
		r, err = b.open(ctx, timeline)
		if err == nil {
			b.readers[timeline] = r
		}
	}
	return r, err
}

// Remedy says what the operator can do about an error in reading the backup.
func Remedy(err error) string {
	const orGoOn = ", or continue with --without-backup, which uses only the survivors' data and access rules"
	unread, isCatalog := errors.AsType[*unreadRestrictionsError](err)
	switch {
	case isCatalog && isDamage(unread.cause):
		return "repair the catalog and repeat the command; to recover all data without that catalog's restrictions, " +
			"add --accept-loss, and then make your latest restrictions again by hand"
	case errors.Is(err, backup.ErrKey):
		return "repeat the command with the backup's private key, as --identity FILE" + orGoOn
	case errors.Is(err, catalog.ErrNewerFormat):
		return "repeat the command with the newer version of flotilla that has written the backup" + orGoOn
	case errors.Is(err, backup.ErrScratch):
		return "set TMPDIR to a directory with more space" + orGoOn
	case errors.As(err, new(*client.Error)):
		return "repeat the command"
	case backup.IsUnsound(err):
		return "repair the backup, take what is intact with `flotilla keyspace restore --revision`" + orGoOn
	}
	return "fix that and repeat the command, perhaps with --from or --credentials" + orGoOn
}

// setBackupProblem records err and its remedy as the Problem of a group. The text of err is
// truncated, so that the remedy stays visible.
func setBackupProblem(g *ops.GroupRecovery, err error) {
	g.Problem = fmt.Sprintf("%s, but this has failed: %.400v; %s", g.Backup.Describe(), err, Remedy(err))
}

// keyspacesByTimeline returns the keyspaces among groups that are still to be restored, by the
// timeline that has their copy.
func keyspacesByTimeline(groups []*ops.GroupRecovery) map[string][]*ops.GroupRecovery {
	byTimeline := map[string][]*ops.GroupRecovery{}
	for _, g := range groups {
		if g.Keyspace != "" && g.Problem == "" && !g.Done {
			byTimeline[g.Backup.Timeline] = append(byTimeline[g.Backup.Timeline], g)
		}
	}
	return byTimeline
}

func copiesOf(groups []*ops.GroupRecovery) (copies []ops.BackupCopy) {
	for _, g := range groups {
		copies = append(copies, g.Backup)
	}
	return copies
}

// Check implements Backup. It tests whether the keyspaces among groups can be restored, and changes
// nothing. The returned plan lists the restrictions of access, such as revocations, that the backup
// has and the recovered catalog lacks.
func (b *Bucket) Check(ctx context.Context, groups []*ops.GroupRecovery) (BackupPlan, error) {
	for _, g := range groups {
		// Doubt names an object that cannot be read and may have later changes.
		if g.Backup.Doubt != "" {
			g.Problem = g.Backup.Describe() +
				"; move that object away, or continue with --without-backup, which leaves the backup as it is"
		}
	}

	for timeline, keyspaces := range keyspacesByTimeline(groups) {
		var problems []error
		r, err := b.reader(ctx, timeline)
		if err == nil {
			// A dry run restores no keyspace, so it would not notice a missing object.
			r.SetThorough(b.isDryRun)
			problems, err = r.CheckCopies(ctx, copiesOf(keyspaces))
		}
		if err == nil {
			b.markDeleted(ctx, r, keyspaces)
		}
		for i, g := range keyspaces {
			switch {
			case err != nil:
				setBackupProblem(g, err)
			case problems[i] != nil && !g.Done:
				setBackupProblem(g, problems[i])
			}
		}
	}

	changes, err := b.findLostChanges(ctx)
	spareKept(groups, changes)
	plan := planRestrictions(changes)
	if errors.Is(err, ErrBackupUnreadable) {
		plan.Unreadable = err
		return plan, ctx.Err()
	}
	if err != nil {
		plan.Failure = err.Error() + "; no keyspace or group of kv comes back until this works"
	}
	plan.Unreadable = b.checkKey(ctx, groups)
	return plan, ctx.Err()
}

func isOnlyInBackup(g *ops.GroupRecovery) bool { return g.Backup.Only }

// markDeleted marks as Done the keyspaces that the lost nodes created and deleted again, so that
// they are not restored. The survivors have never heard of such a keyspace, so only the catalog in
// the backup shows that it was deleted.
func (b *Bucket) markDeleted(ctx context.Context, r *backup.Reader, groups []*ops.GroupRecovery) {
	var ids []wire.GroupID
	for _, g := range groups {
		if isOnlyInBackup(g) {
			ids = append(ids, g.Backup.Group)
		}
	}
	if len(ids) == 0 {
		return
	}
	deleted, _ := r.Deleted(ctx, ids) // After an error, none counts as deleted.
	for _, g := range groups {
		if isOnlyInBackup(g) && slices.Contains(deleted, g.Backup.Group) {
			g.Done, b.deleted[g.Keyspace] = true, true
		}
	}
}

// Restore implements Backup. The command itself replays each keyspace and uploads the result. The
// other groups, which have no keyspace name and belong to the key-value store kv, are restored by
// a node.
func (b *Bucket) Restore(ctx context.Context, groups []*ops.GroupRecovery) (notes []string) {
	for timeline, keyspaces := range keyspacesByTimeline(groups) {
		r, err := b.reader(ctx, timeline)
		if err != nil {
			for _, g := range keyspaces {
				b.noteOutcome(g, err)
				setBackupProblem(g, err)
			}
			continue
		}

		policies := &policyReader{turn: make(chan struct{}, 1), reader: r.Twin()}
		notesOf := make([][]string, len(keyspaces))
		problems := r.RestoreCopies(ctx, copiesOf(keyspaces), func(i int, s *backup.State, bump int64) (err error) {
			notesOf[i], err = b.restoreKeyspace(ctx, keyspaces[i], s, savedKeyspace{policies, bump})
			return err
		})
		for i, g := range keyspaces {
			b.noteOutcome(g, problems[i])
			g.Done = problems[i] == nil
			if !g.Done {
				setBackupProblem(g, problems[i])
			}
			for _, note := range notesOf[i] {
				notes = append(notes, g.Name()+": "+note)
			}
		}
	}

	for _, g := range groups {
		if g.Keyspace == "" && g.Problem == "" && !g.Done {
			b.restoreKVGroup(ctx, g)
		}
	}
	return notes
}

// restoreKVGroup asks a node to restore a group of kv from the backup. If the backup is encrypted,
// the node needs the key of the group's snapshot (FileKey), which only this command can decrypt. An
// unencrypted backup needs no key, so the node is asked even if the command cannot read the backup.
func (b *Bucket) restoreKVGroup(ctx context.Context, g *ops.GroupRecovery) {
	q := ops.SavedGroup{Group: g.Group, From: b.location, For: g.LostState()}
	r, readErr := b.reader(ctx, g.Backup.Timeline)
	if readErr == nil {
		q.FileKey, readErr = r.GroupKey(ctx, g.Group)
	}
	restored, err := ops.RestoreGroup.Call(ctx, b.cluster, q)
	b.noteOutcome(g, err)
	g.Done, g.Successor = err == nil, restored.Successor
	if err != nil && readErr != nil {
		setBackupProblem(g, readErr)
	} else if err != nil {
		g.Problem = fmt.Sprintf("%s, but this has failed: %.400v; --without-backup continues without it, and leaves it in the backup",
			g.Backup.Describe(), err)
	}
}

// restoreKeyspace gives the keyspace's name to a new group with the replayed data, and removes the
// old group. That data has everything that the old group committed. stored supplies the
// keyspace's policy. It returns notes for the operator.
func (b *Bucket) restoreKeyspace(
	ctx context.Context,
	g *ops.GroupRecovery,
	replayed *backup.State,
	stored keyspacerestore.Backup,
) ([]string, error) {
	// The cluster's name for the group differs from the backup's if a restore, perhaps an
	// interrupted one, has already given the name to a new group, or if the keyspace's deletion has
	// waited for the backup. Only the deletion of the old group is left.
	if g.Keyspace != g.Backup.Name {
		fate := "replaced"
		if guessed, _ := stage.Guess(g.Keyspace, g.Group); guessed == stage.Deleting {
			fate = "deleted"
		}
		note := fmt.Sprintf("it had been %s, and is removed; timeline %s of the backup holds it as %s, up to revision %d: %s restores it",
			fate, g.Backup.Timeline, g.Backup.Name, replayed.Revision, g.Backup.CopyCommand())
		if b.options.Source.URL != "" {
			note += ", with the --from of this command"
		}
		err := b.call(ctx, func(ctx context.Context) error {
			return b.discardReplaced(ctx, g)
		})
		if err != nil {
			return nil, err
		}
		return []string{note}, nil
	}

	options := client.RestoreOptions{
		State:   true, // The upload is in flotilla's own format, and not a snapshot file of etcd.
		Replace: true,
		Recover: true,
		For:     g.LostState(),
	}
	if !g.Backup.Only && replayed.Group != g.Group {
		// The catalog has lost the change that gave the name to the saved keyspace, which may be
		// another tenant. If no saved catalog has that change either, the name keeps its id.
		terms, err := stored.Terms(ctx, g.Keyspace, replayed.Group)
		if err != nil && !errors.Is(err, backup.ErrNoMoment) && !backup.IsUnsound(err) {
			return nil, err
		}
		options.For.Tenant = terms.Tenant
	}

	// The recovered catalog may have lost revocations, so those in the backup must be repeated.
	const clusterHasAllRevocations = false
	source := keyspacerestore.FromBackup(stored, g.Keyspace, replayed, clusterHasAllRevocations)

	var result keyspacerestore.Result
	write := func(w io.Writer) error {
		_, err := replayed.WriteTo(w)
		return err
	}
	err := byteio.Pipe(write, func(data io.Reader) (err error) {
		result, err = keyspacerestore.Keyspace(ctx, clientWithoutSurvey{b.cluster}, keyspacerestore.Request{
			Name:    g.Keyspace,
			Options: options,
			Timeout: b.options.Timeout,
			Source:  source,
			// Ask no questions. The operator has confirmed the plan, and the saved access rules are
			// newer than any that the cluster knows.
			Confirm:       func(bool) error { return nil },
			ConfirmAccess: func(policy) error { return nil },
			Data:          func() io.Reader { return data },
		})
		return err
	})
	// Tests can make the process crash here.
	crashpoint.Here(crashpoint.RecoverRestored)
	// Record the new group that has taken the old one's place.
	g.Successor = result.Imported.Group
	notesOnUnusableObjects := replayed.Avoided
	return slices.Concat(notesOnUnusableObjects, result.Imported.Notes, result.Notes), err
}

// discardReplaced deletes the group g, which has lost its name. Since g was planned, it may have
// come back and taken writes that the backup lacks. The node then refuses.
func (b *Bucket) discardReplaced(ctx context.Context, g *ops.GroupRecovery) error {
	_, err := ops.DiscardLost.Call(ctx, b.cluster, g.LostState())
	return err
}

// clientWithoutSurvey is a client whose Survey returns an empty status. A restore would otherwise
// ask all nodes, just to learn the revision of the keyspace that it replaces.
// That is not needed here, because the backup has a later revision than the surviving replicas.
type clientWithoutSurvey struct{ *client.Client }

func (clientWithoutSurvey) Survey(context.Context) (client.Status, error) {
	return client.Status{}, nil
}

// policy is a keyspace's access rules and settings, as the backup has saved them.
type policy = backup.Terms

// policyReader reads the policies of keyspaces, one at a time. It has a backup.Reader
// of its own, because the Bucket's reader is busy restoring.
type policyReader struct {
	// turn is a lock that is held during a read. It is a channel so that a caller can give up while
	// another caller's read waits for the network.
	turn   chan struct{}
	reader *backup.Reader
}

// read returns the saved policy of a keyspace.
func (p *policyReader) read(ctx context.Context, name string, id wire.GroupID) (policy, error) {
	select {
	case p.turn <- struct{}{}:
		defer func() { <-p.turn }()
	case <-ctx.Done():
		return policy{}, context.Cause(ctx)
	}
	return p.reader.Terms(ctx, name, id)
}

// savedKeyspace implements keyspacerestore.Backup for one keyspace.
type savedKeyspace struct {
	policies *policyReader
	// bump is how far the restore raises the keyspace's revision.
	bump int64
}

func (k savedKeyspace) Terms(ctx context.Context, name string, id wire.GroupID) (policy, error) {
	return k.policies.read(ctx, name, id)
}

func (k savedKeyspace) RevisionBump(context.Context, string, int64, int64) (int64, error) {
	return k.bump, nil
}
