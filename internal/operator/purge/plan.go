package purge

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/status/selection"
	"flotilla/internal/admin/status/serving"
	"flotilla/internal/format/stage"
	"flotilla/internal/operator/backupcheck"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
	"flotilla/server/backup"
)

const (
	// deletionWait is the minimum time that a purge waits for a deletion that is still being
	// uploaded. It polls the cluster every deletionPoll.
	deletionWait = 30 * time.Second
	deletionPoll = 500 * time.Millisecond
)

// Plan says what a purge erases.
type Plan struct {
	Subject Subject
	// Groups are to be erased. Gone are selected too, but their data has already left the backup.
	Groups, Gone []wire.GroupID
	// Notes describe the keyspaces of the name that stay in the backup.
	Notes []string
	// FoundNothing is set if the backup holds nothing that the request could erase. That is a
	// refusal, unless the request repeats an earlier purge.
	FoundNothing bool

	request Request
	cluster backupcheck.Cluster
	reader  Backup
	// spared are the name's groups that have data in the backup, and were not selected.
	spared []wire.GroupID
	search search
}

// Prepare decides what to erase, and changes nothing. c.Client must be nil unless the cluster
// writes to the timeline that reader reads.
//
// Its refusals are *NotFoundError, *NotDeletedError, *UnknownTenantError and *OutdatedCatalogError.
// It returns a plan with an error too. Such a plan must not be executed, but if FoundNothing is
// set, its Subject and Gone are valid.
func Prepare(ctx context.Context, c backupcheck.Cluster, reader Backup, q Request) (*Plan, error) {
	p := &Plan{request: q, cluster: c, reader: reader}
	p.search.Plan = p
	err := p.selectGroups(ctx)
	if !p.FoundNothing {
		return p, err
	}
	isRepeat, searchErr := p.search.isRepeat(ctx)
	if searchErr != nil {
		return p, searchErr
	}
	if !isRepeat {
		return p, err
	}

	// If the earlier run has erased the name's only data here, just the saved catalogs still say
	// whose it was.
	if k, found := p.search.onlyTenant(); found && !q.Earlier && !p.Subject.IsIdentified() {
		p.Subject.Tenant, p.Subject.Owner, p.Subject.Group = k.Tenant, k.Tenant, k.Group
	}
	return p, nil
}

// selectGroups fills in the plan, or returns the reason for refusing the request.
func (p *Plan) selectGroups(ctx context.Context) error {
	all, err := p.listNamesakes(ctx)
	if err != nil {
		return err
	}
	if p.request.Tenant != 0 && len(all) > 0 {
		// Without a catalog no group would match the tenant, and the purge would seem to succeed.
		if _, err := p.reader.NewestCatalog(ctx); err != nil {
			return fmt.Errorf("the saved catalog is needed to tell the tenants apart, unless you give --group: %w", err)
		}
	}

	var selected, others []backup.Namesake
	for _, k := range all {
		switch isSelected := p.request.selects(k, all[len(all)-1].Tenant); {
		case isSelected && k.HasData:
			selected = append(selected, k)
		case isSelected:
			p.Gone = append(p.Gone, k.Group)
		case k.HasData:
			others = append(others, k)
		}
	}
	p.Subject, p.spared = p.request.subjectAmong(all), groupsOf(others)
	existing, err := p.findExisting(ctx, selected, others)
	if err != nil {
		return err
	}

	var undeleted []backup.Namesake
	for _, k := range selected {
		if _, exists := existing[k.Group]; exists {
			undeleted = append(undeleted, k)
		} else {
			p.Groups = append(p.Groups, k.Group)
		}
	}
	for _, k := range all {
		if slices.Contains(p.Groups, k.Group) || slices.Contains(p.Gone, k.Group) {
			p.search.purged = append(p.search.purged, k)
		}
	}
	p.Notes = p.request.describeRest(slices.Concat(undeleted, others), existing)

	q := &p.request
	mayBePartial := q.Earlier || q.isExact()
	switch {
	case len(selected) == 0 && !q.isExact():
		p.FoundNothing = true
		return &NotFoundError{Name: q.Name, Others: p.Notes}
	case len(undeleted) > 0 && (len(p.Groups) == 0 || !mayBePartial):
		// Earlier expects a live keyspace under the name, so it may still be a repeat.
		p.FoundNothing = q.Earlier && !q.isExact()
		return q.notDeleted(undeleted, all, existing)
	case mayBePartial:
		return nil
	case selected[0].Tenant == 0:
		// Even a single group may belong to an earlier tenant, if the last one is already purged.
		return &UnknownTenantError{Name: q.Name, Groups: groupsOf(selected)}
	}

	notes := q.describeRest(slices.Concat(others, selected), existing)
	return p.checkIsLastTenant(ctx, selected[len(selected)-1], notes)
}

// checkIsLastTenant refuses a purge by name alone unless k is the name's last tenant. The backup
// knows nothing of a tenant that came while it was stopped, or at another location. notes describe
// all keyspaces of the name that the backup has.
func (p *Plan) checkIsLastTenant(ctx context.Context, k backup.Namesake, notes []string) error {
	q := &p.request
	last, err := p.lastLineage(ctx)
	if err != nil {
		return fmt.Errorf("find out which tenant has had the name %s last: %w", q.Name, err)
	}
	if last != 0 && last != k.Tenant && last != k.Lineage {
		return &NotFoundError{Name: q.Name, Others: notes}
	}
	if p.cluster.Client != nil || q.Force {
		return nil
	}

	// The saved catalog is current only while a cluster uploads to it.
	isCurrent, err := p.reader.HasWriter(ctx, func() (bool, error) { return false, nil })
	if err == nil && !isCurrent {
		return &OutdatedCatalogError{Name: q.Name, Others: notes}
	}
	return err
}

// lastLineage identifies the tenant that has the name, or had it last. It returns 0 if that is not
// known. It asks the cluster first, because the saved catalog may be older.
func (p *Plan) lastLineage(ctx context.Context) (uint64, error) {
	name := p.request.Name
	if p.cluster.Client != nil {
		described, err := ops.Describe.Call(ctx, p.cluster, ops.Declaration{Keyspaces: []ops.DeclaredKeyspace{{Name: name}}})
		if err != nil {
			return 0, err
		}
		for _, k := range described.Keyspaces {
			if lineage := cmp.Or(k.Lineage, k.LastLineage); lineage != 0 {
				return lineage, nil
			}
		}
	}

	saved, err := p.reader.NewestCatalog(ctx)
	if err != nil {
		return 0, err
	}
	if id, exists := saved.Keyspace(name); exists {
		g, _ := saved.FindGroup(id)
		return g.LineageID(saved.Identity.ClusterID), nil
	}
	return saved.Reservation(name).Lineage, nil
}

// listNamesakes returns the name's keyspaces in the backup. If the cluster is deleting one whose
// data has not reached the backup yet, it first waits for that upload.
func (p *Plan) listNamesakes(ctx context.Context) ([]backup.Namesake, error) {
	var inCluster ops.Origins
	if p.cluster.Client != nil && !p.request.Force {
		// An error is safe to ignore: the search sends the same request, and fails the purge.
		inCluster, _ = ops.AllOrigins(ctx, p.cluster, false)
	}
	all, err := p.reader.Namesakes(ctx, p.request.Name)
	if err != nil {
		return nil, err
	}
	var awaited []wire.GroupID
	for _, o := range inCluster.Keyspaces {
		hasData := func(k backup.Namesake) bool { return k.Group == o.Group && k.HasData }
		if o.Deleted && o.OwnName == p.request.Name && !slices.ContainsFunc(all, hasData) {
			awaited = append(awaited, o.Group)
		}
	}
	if len(awaited) == 0 {
		return all, nil
	}
	if _, err := p.awaitDeletions(ctx, awaited, selection.Groups(awaited...)); err != nil {
		return nil, err
	}
	return p.reader.Namesakes(ctx, p.request.Name)
}

// findExisting returns the keyspaces among selected and others that are not deleted, with their
// status in the cluster. Without a cluster, the saved catalog decides, and each status is zero.
func (p *Plan) findExisting(ctx context.Context, selected, others []backup.Namesake) (backupcheck.Running, error) {
	existing := backupcheck.Running{}
	ids := groupsOf(slices.Concat(selected, others))
	if p.request.Force || len(ids) == 0 {
		return existing, nil
	}
	if p.cluster.Client != nil {
		return p.awaitDeletions(ctx, groupsOf(selected), selection.Groups(ids...))
	}

	deleted, err := p.reader.Deleted(ctx, ids)
	for _, id := range ids {
		if !slices.Contains(deleted, id) {
			existing[id] = protocol.KeyspaceStatus{}
		}
	}
	return existing, err
}

// awaitDeletions returns the status of at least the wanted keyspaces. While one of ids is being
// deleted, it waits for a limited time, because a script purges right after it deletes.
func (p *Plan) awaitDeletions(ctx context.Context, ids []wire.GroupID, wanted selection.Set) (backupcheck.Running, error) {
	waiting, stopWaiting := context.WithTimeout(ctx, max(p.cluster.Timeout, deletionWait))
	defer stopWaiting()
	for {
		request, cancel := p.cluster.RequestContext(ctx)
		all, err := p.cluster.Client.Keyspaces(selection.With(request, wanted))
		cancel()
		if err != nil {
			return nil, err
		}

		existing, isAwaited := backupcheck.Running{}, false
		for _, k := range all {
			existing[k.Group] = k
			at, _ := serving.StageOf(k)
			isAwaited = isAwaited || (at == stage.Deleting && slices.Contains(ids, k.Group))
		}
		if !isAwaited || syncutil.Sleep(waiting, deletionPoll) != nil {
			return existing, ctx.Err()
		}
	}
}

// describeRest returns the notes about the keyspaces that stay in the backup.
func (q *Request) describeRest(rest []backup.Namesake, existing backupcheck.Running) (notes []string) {
	for _, k := range rest {
		present, exists := existing[k.Group]
		also := fmt.Sprintf("the backup also has group %d under the name %s, which may be another tenant's", k.Group, q.Name)
		switch {
		case q.Force: // It was not checked whether the keyspace is deleted.
			notes = append(notes, also)
		case !exists:
			notes = append(notes, fmt.Sprintf("%s: `%s` purges that", also, q.commandFor(k)))
		case present.Name != q.Name:
			notes = append(notes, fmt.Sprintf("group %d stays in the backup, because it is not deleted", k.Group))
		}
	}
	return notes
}

func groupsOf(keyspaces []backup.Namesake) (ids []wire.GroupID) {
	for _, k := range keyspaces {
		ids = append(ids, k.Group)
	}
	return ids
}
