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
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/saved"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/internal/format/stage"
	"flotilla/internal/operator/keyspacerestore"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

// When group 0 has lost its majority, it is recovered from the replicas that are left, the
// survivors. The lost nodes are called gone. The survivors' catalog may lack the last changes,
// while the backup has a catalog with those changes. This file compares the two. The code calls the
// cluster's catalog live, and the backup's later.
//   - A change that keeps clients out, such as a revocation, is repeated before any keyspace serves
//     again (Restrict). So is one that keeps a keyspace from expiring.
//   - All other changes are only reported. We delete nothing and admit nobody on the basis of a
//     catalog that the cluster has not committed.
//
// The comparison begins with a review, in which a node lists what the backup has and the cluster
// has lost: later catalogs, and keyspaces. Each of them is in a timeline, which is one history of
// the cluster in the backup. The cluster warns of such a timeline until Finish settles it, by
// recording that its changes were restored or reported.
//
// Bucket is the type through which a recovery reads the backup. Its method call runs one request to
// the cluster under a timeout.

// lostChange is a change that the backup's catalog has and the cluster's lacks. repeat makes the
// change again. It is nil unless the change keeps clients out, or keeps a keyspace.
type lostChange struct {
	what   string
	repeat func(context.Context) error
	// keyspace is the only keyspace that the change concerns, or wholeCluster.
	keyspace string
	// kept is the keyspace that expires in the cluster's catalog and stays for good in the
	// backup's, if that is the change.
	kept wire.GroupID
}

// wholeCluster stands in the place of a keyspace's name for what may concern any keyspace, and
// also kv.
const wholeCluster = ""

// review asks a node what the backup has that recoveries of group 0 have lost, or would lose. The
// node must list the bucket for that. review asks again for as long as the node's count of listed
// objects, Listed, keeps growing.
func (b *Bucket) review(ctx context.Context) (review ops.BackupReview, err error) {
	err = saved.WhileListing(ctx, b.options.Timeout, func() (uint64, error) {
		err := b.call(ctx, func(ctx context.Context) (err error) {
			if b.location.URL != "" {
				review, err = ops.ReviewBackupAt.Call(ctx, b.cluster, b.location)
			} else {
				review, err = ops.ReviewBackup.Call(ctx, b.cluster, ops.KeyspaceRequest{})
			}
			return err
		})
		return review.Listed, err
	})
	if err == nil && review.Error != "" {
		err = errors.New(review.Error)
	}
	return review, err
}

// findLostChanges compares the cluster's catalog with each later catalog in the backup. It also
// sets b.hasLostChanges, for Finish, and b.lostKeyspaces.
//
// If a catalog cannot be read, the error wraps ErrBackupUnreadable. A failure whose loss the
// operator has accepted is returned as one more lost change, and not as an error.
func (b *Bucket) findLostChanges(ctx context.Context) (changes []lostChange, _ error) {
	review, err := b.review(ctx)
	// After a failed review, Finish must not ask for another, which would fail too.
	b.hasLostChanges = err == nil && len(review.Timelines()) > 0
	b.lostKeyspaces = review.Keyspaces
	switch {
	case err != nil && b.options.WithoutBackup:
		return []lostChange{unknownRestrictions(err)}, nil
	case err != nil:
		return nil, &unreadRestrictionsError{err}
	}

	// The backup is read first. The survivors may be unable to show their catalog before group 0 is
	// back, and that must not hide a reason to refuse the recovery.
	var catalogs []*catalog.View
	for _, timeline := range review.LaterCatalogs {
		later, err := b.SavedCatalog(ctx, timeline)
		switch {
		case err == nil:
			catalogs = append(catalogs, later)
		case b.options.WithoutBackup, b.acceptsLoss && isDamage(err):
			changes = append(changes, unknownRestrictions(err))
		default:
			return nil, &unreadRestrictionsError{err}
		}
	}
	if len(catalogs) == 0 {
		return changes, nil
	}

	live, err := b.liveCatalog(ctx)
	switch {
	case err != nil && b.options.WithoutBackup:
		return append(changes, unknownRestrictions(err)), nil
	case err != nil:
		return changes, fmt.Errorf("compare the survivors' catalog with the backup's later one: %w", err)
	}
	for _, later := range catalogs {
		changes = slices.Concat(changes,
			b.lostRevocations(live, later), b.lostReservations(live, later), b.lostGroupChanges(live, later))
	}
	return changes, nil
}

// unknownRestrictions stands for the restrictions that cannot be found because of err.
func unknownRestrictions(err error) lostChange {
	return lostChange{
		what: fmt.Sprintf("any revocation, suspension or withdrawal of trust that only the backup has (%v)", err),
	}
}

// SavedCatalog returns the newest catalog that the backup has in the given timeline.
func (b *Bucket) SavedCatalog(ctx context.Context, timeline string) (*catalog.View, error) {
	r, err := b.reader(ctx, timeline)
	if err != nil {
		return nil, err
	}
	return r.NewestCatalog(ctx)
}

// catalogWait is how long liveCatalog keeps asking while the survivors refuse because group 0 has
// no leader. The wait is short, because no leader may come until group 0 is recovered.
const catalogWait = 3 * time.Second

// liveCatalog returns the newest catalog that a reachable node has.
func (b *Bucket) liveCatalog(ctx context.Context) (view *catalog.View, err error) {
	err = b.call(ctx, func(ctx context.Context) error {
		ctx = ops.WithLeaderWait(ctx, catalogWait)
		return b.cluster.Export(ctx, ops.NewestReachableCatalog, func(r io.Reader) error {
			d, err := snapshotstream.NewDecoder(r)
			if err == nil {
				view, err = catalog.ReadState(d.Header().State.Index, d)
			}
			return err
		})
	})
	return view, err
}

// lostRevocations returns the unexpired revocations that later has and live lacks.
func (b *Bucket) lostRevocations(live, later *catalog.View) (changes []lostChange) {
	for c := range certauth.CompareRevocations(live.Revocations(), later.Revocations()) {
		if c.Effect != certauth.Restricts {
			continue
		}
		lost := lostChange{what: "the revocation " + c.Revocation.String(), keyspace: wholeCluster}
		if c.Revocation.Kind == catalog.RevokedKeyspace {
			lost.keyspace = c.Revocation.Name
		}
		lost.repeat = func(ctx context.Context) error {
			return keyspacerestore.RepeatRevocation(ctx, b.cluster, c.Revocation)
		}
		changes = append(changes, lost)
	}
	return changes
}

// lostGroupChanges returns the differences between the two catalogs in settings,
// access, groups and routes. Group 0 holds the settings of the whole cluster. A group with an empty
// Name is not a keyspace.
func (b *Bucket) lostGroupChanges(live, later *catalog.View) (changes []lostChange) {
	report := func(format string, args ...any) {
		changes = append(changes, lostChange{what: fmt.Sprintf(format, args...)})
	}
	for g := range live.Live() {
		// saved is the group that has g's name in the later catalog. That is another group than g
		// if the keyspace was replaced. sameID is g itself in the later catalog.
		id, exists := later.Keyspace(g.Name)
		saved, _ := later.FindGroup(id)
		sameID, _ := later.FindGroup(g.ID)
		switch {
		case g.ID == wire.MetadataGroup:
			changes = append(changes, lostClusterSettings(g, sameID)...)
		case g.Expires() && sameID.IsKept():
			changes = append(changes, b.lostKeeping(g))
		case g.Stage() != stage.Live:
			// There is nothing to compare. The group is not a keyspace, or it is set aside.
		case exists:
			changes = append(changes, b.lostAccessChanges(g.Name, g.Access, saved.Access)...)
			if !saved.Settings.Equal(g.Settings) {
				report("a change of the settings of keyspace %s", g.Name)
			}
		case later.StageOf(g.ID) == stage.Deleted || sameID.Stage() == stage.Deleting:
			// The later catalog lists the group as deleted, or has already dropped (swept) that
			// record of the deletion.
			report("the deletion of keyspace %s", g.Name)
		case sameID.FormerName == g.Name:
			report("the setting aside of keyspace %s", g.Name)
		}
	}

	// Report the new groups that are not keyspaces. The review lists the new keyspaces. Here and
	// above, the method Live yields the groups that are not deleted.
	for g := range later.Live() {
		if _, known := live.FindGroup(g.ID); !known && g.Name == "" && !live.Swept(g.ID) {
			report("the creation of group %d, which is not a keyspace", g.ID)
		}
	}
	if !slices.Equal(live.Routing.Shards[:], later.Routing.Shards[:]) && live.Routing.Version < later.Routing.Version {
		report("a change of the routes of kv")
	}
	return changes
}

// lostKeeping returns the change by which an operator has ended the expiry of g. It is repeated,
// because g may be removed within seconds of its recovery, before the operator could do that.
func (b *Bucket) lostKeeping(g *catalog.Group) lostChange {
	name := g.Name
	lost := lostChange{what: "the end of the expiry of keyspace " + name, keyspace: name, kept: g.ID}
	lost.repeat = func(ctx context.Context) error {
		_, err := ops.SetAside.Call(ctx, b.cluster, ops.KeyspaceRequest{Keyspace: name})
		return err
	}
	return lost
}

// lostClusterSettings returns the differences in the settings of the whole cluster. live and saved
// are the entries of group 0 in the cluster's catalog and in the later one.
func lostClusterSettings(live *catalog.Group, saved catalog.Group) (changes []lostChange) {
	if !saved.Settings.Equal(live.Settings) {
		changes = append(changes, lostChange{what: "a change of the cluster's settings"})
	}
	// Timeline and Series identify histories, and are not settings that the operator has chosen.
	// Copy them, so that the comparisons ignore them.
	saved.Backup.Timeline = live.Backup.Timeline
	saved.Backup.Series = live.Backup.Series
	saved.Standby.HistoryHash = live.Standby.HistoryHash
	if !saved.Backup.Equal(live.Backup) {
		changes = append(changes, lostChange{what: "a change of the backup's settings"})
	}
	if !saved.Standby.Equal(live.Standby) {
		changes = append(changes, lostChange{what: "a change of the standby declaration"})
	}
	return changes
}

// lostAccessChanges returns the differences in who may use the keyspace name.
func (b *Bucket) lostAccessChanges(name string, live, later catalog.Access) (changes []lostChange) {
	for _, c := range certauth.CompareAccess(live, later) {
		lost := lostChange{what: describeChange(c) + " keyspace " + name, keyspace: name}
		if c.Effect == certauth.Restricts {
			lost.repeat = func(ctx context.Context) error { return b.repeatRestriction(ctx, name, c) }
		}
		changes = append(changes, lost)
	}
	return changes
}

// describeChange returns the words for c that go before the name of its keyspace.
func describeChange(c certauth.AccessChange) string {
	var widening, restricting string
	switch c.Subject {
	case certauth.Suspension:
		widening, restricting = "the resumption of", "the suspension of"
	case certauth.Openness:
		widening, restricting = "the opening of", "the closing of"
	case certauth.TrustedIssuer:
		widening = fmt.Sprintf("the trust in cluster %s by", c.Cluster)
		restricting = "the end of " + widening
	case certauth.TrustedCA:
		widening = fmt.Sprintf("the trust in the CA %.8x by", c.CA.Fingerprint())
		restricting = "the end of " + widening
	}
	if c.Effect == certauth.Restricts {
		return restricting
	}
	return widening
}

// repeatRestriction applies the change c, which restricts the access to the keyspace name, to the
// cluster.
func (b *Bucket) repeatRestriction(ctx context.Context, name string, c certauth.AccessChange) error {
	switch c.Subject {
	case certauth.Suspension:
		return b.cluster.SetKeyspaceSuspended(ctx, name, true)
	case certauth.Openness:
		return b.cluster.SetKeyspaceOpen(ctx, name, false)
	}
	// What remains is the trust in a CA or in another cluster. Both are identified by a CA.
	return b.cluster.DistrustAuthorities(ctx, name, c.CA.Fingerprint())
}

// note returns the line that tells the operator what the recovery does about c.
func (c lostChange) note() string {
	if c.repeat == nil {
		return "lost with the gone nodes, and not repeated: " + c.what
	}
	return "repeated from the backup's later catalog: " + c.what
}

// planRestrictions returns what Restrict would do about the changes.
func planRestrictions(changes []lostChange) (plan BackupPlan) {
	for _, c := range changes {
		plan.Notes = append(plan.Notes, c.note())
		if c.repeat != nil {
			plan.Restricts = true
		}
	}
	return plan
}

// spareKept gives a Problem to each of the groups that an operator has kept through a lost change.
// Restore would delete it, since it has lost its name, and the backup's copy would then expire.
func spareKept(groups []*ops.GroupRecovery, changes []lostChange) {
	for _, g := range groups {
		wasKept := slices.ContainsFunc(changes, func(c lostChange) bool { return c.kept == g.Group })
		if wasKept && g.Keyspace != g.Backup.Name {
			g.Problem = "only the gone nodes knew that it is kept: " +
				"this command sets it aside again, and recovers it when you repeat the command"
		}
	}
}

// Restrict implements Backup. It repeats the lost changes that keep clients out or keep a keyspace,
// and returns a note for each lost change. If one cannot be repeated, it goes on with the others
// and returns the error.
func (b *Bucket) Restrict(ctx context.Context) (notes []string, _ error) {
	clear(b.unrepeated)
	changes, findErr := b.findLostChanges(ctx)
	if findErr != nil {
		b.unrepeated[wholeCluster] = fmt.Sprintf("%.600v; %s", findErr, Remedy(findErr))
	}
	notes, repeatErr := b.repeatChanges(ctx, changes)
	return notes, errors.Join(findErr, repeatErr)
}

// repeatChanges repeats those of the changes that are to be repeated. It adds each failure to
// b.unrepeated, unless the operator has accepted it. It returns a note for each other change.
func (b *Bucket) repeatChanges(ctx context.Context, changes []lostChange) (notes []string, failures error) {
	for _, c := range changes {
		var err error
		if c.repeat != nil {
			err = b.call(ctx, c.repeat)
		}
		mayPass := isInterruption(err) || errors.Is(err, context.DeadlineExceeded) || ctx.Err() != nil
		switch {
		case err == nil:
			notes = append(notes, c.note())
		case !mayPass && (b.acceptsLoss || b.options.WithoutBackup):
			rejected := lostChange{what: fmt.Sprintf("%s, which the cluster rejects (%.400v)", c.what, err)}
			notes = append(notes, rejected.note())
		default:
			next := "fix that and repeat the command, or add --accept-loss to go on without it"
			if mayPass {
				next = "repeat the command"
			}
			failures = errors.Join(failures, fmt.Errorf("repeat %s: %w", c.what, err))
			b.unrepeated[c.keyspace] = fmt.Sprintf("%s could not be repeated: %.400v; %s", c.what, err, next)
		}
	}
	return notes, failures
}

// HoldBack implements Backup. A group that comes back gets the access that the cluster knows of,
// whether its data is the survivors' or the backup's. So it would serve clients that were shut out.
func (b *Bucket) HoldBack(groups []*ops.GroupRecovery) {
	for _, g := range groups {
		if why := cmp.Or(b.unrepeated[g.Keyspace], b.unrepeated[wholeCluster]); why != "" {
			g.Problem = "it is held back, because it could admit clients that were shut out: " + why
		}
	}
}

// LostKeyspaces implements Backup.
func (b *Bucket) LostKeyspaces() []ops.BackupCopy { return b.lostKeyspaces }

// Finish implements Backup. It returns a note for each keyspace whose data in the backup the
// recovery has not restored. It then settles the timelines, which ends the cluster's warning about
// them. It fails if a keyspace exists only in the backup, unless that keyspace was deleted before
// the loss, or the operator has chosen to recover without the backup.
func (b *Bucket) Finish(ctx context.Context) (notes []string, _ error) {
	if !b.hasLostChanges {
		return nil, nil
	}
	review, err := b.review(ctx)
	if err != nil {
		return nil, err
	}

	for _, k := range review.Keyspaces {
		how := fmt.Sprintf("`flotilla keyspace restore %s --life %s`", k.Name, k.Timeline)
		switch {
		case b.deleted[k.Name]:
			// The nodes cannot read of the deletion. If this fails, status only warns needlessly.
			_ = b.call(ctx, func(ctx context.Context) error {
				_, err := ops.SettleMissingWrites.Call(ctx, b.cluster, ops.MissingWritesRequest{Timeline: k.Timeline, Keyspace: k.Name})
				return err
			})
			notes = append(notes, fmt.Sprintf(
				"keyspace %s was created and deleted on the gone nodes; if it is wanted, use %s",
				k.Name,
				how,
			))
		case !k.Only && stage.MayBeTemporary(k.Name):
			// The gone nodes had resumed it as a copy, and nothing is restored over an immutable
			// one.
			notes = append(notes, fmt.Sprintf(
				"keyspace %s continues from the survivors' state, but the gone nodes had resumed it: %s; "+
					"`flotilla keyspace restore %[1]s --life %[3]s --as NEW` restores the resumed keyspace",
				k.Name, k.Describe(), k.Timeline,
			))
		case !k.Only:
			// The keyspace is not only in the backup: the cluster has one of this name, and the
			// backup has a later keyspace that had replaced it.
			notes = append(notes, fmt.Sprintf(
				"keyspace %s continues from the survivors' state, but the gone nodes had replaced it: %s; %s restores the replacement",
				k.Name,
				k.Describe(),
				how,
			))
		case !b.options.WithoutBackup:
			return notes, fmt.Errorf("keyspace %s is still only in the backup: repeat the command", k.Name)
		default:
			notes = append(notes, fmt.Sprintf("keyspace %s is only in the backup, up to revision %d; %s brings it back",
				k.Name, k.Revision, how))
		}
	}

	if timelines := review.Timelines(); len(timelines) > 0 {
		err = b.call(ctx, func(ctx context.Context) error {
			_, err := ops.SettleBackup.Call(ctx, b.cluster, ops.Timelines{IDs: timelines, From: b.location})
			return err
		})
	}
	return notes, err
}
