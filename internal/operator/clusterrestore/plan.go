package clusterrestore

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	"flotilla/catalog"
	"flotilla/internal/admin/carry"
	"flotilla/internal/admin/saved"
	"flotilla/internal/format/property"
	"flotilla/internal/host/recovery"
	"flotilla/raft/wire"
)

// plan decides what the new cluster consists of. A restore can have several sources (a backup,
// archives and data directories), which were saved at different times and may each lack something.
// newPlan combines them in four steps:
//
//  1. It takes the newest catalog among the sources.
//  2. It adopts the keyspaces that are newer than that catalog, which means that it adds them to
//     the catalog.
//  3. For each group, it collects what each source has of the group. That is called an offer, and
//     choice.best picks one offer to restore.
//  4. It deletes from the catalog the groups that no source can restore, and records what is
//     missing.
//
// The embedded sources has the sources (all), the backup and timeline that were read, and notes for
// the operator.
//
// A keyspace's policy is its access rules and settings.
//
// A keyspace is "set aside" while it has a temporary name from the restore of a single keyspace.
// Either it has been replaced, or it is being prepared to replace another. If such a keyspace is
// due to be deleted, the plan does not report its absence. The backup has a note for any other.
type plan struct {
	*sources
	// newCatalog is a copy of the catalog of catalogSource, which the plan edits: it adds newer
	// keyspaces, and deletes the groups that cannot be restored.
	catalogSource *saved.Cluster
	newCatalog    *catalog.View
	// choices has one element for each data group, in the order of their ids.
	choices []*choice
}

// choice holds the states that the sources offer for one group.
type choice struct {
	group catalog.Group
	// isRouted says that keys of kv are routed to the group.
	isRouted bool
	// offers has one entry for each source that knows the group. These fields of an offer
	// matter here:
	//   - Open opens the state. If it is nil, the offer has no usable state, and Fault says why.
	//   - Index is the log index at which the state ends.
	//   - Committed is the last index that the source knows to be committed.
	//   - Fault describes a certain loss, and Lacks a possible one.
	offers []*saved.Group
	// adoptedLacks is set only for an adopted keyspace. It tells the operator what that keyspace
	// lacks.
	adoptedLacks string
	// replaces says that an adopted keyspace takes the place of an older one of the same name,
	// whose policy is then lost.
	replaces bool
}

func newPlan(ctx context.Context, s *sources) (*plan, error) {
	p := &plan{sources: s, catalogSource: s.withBestCatalog()}
	view := *p.catalogSource.Catalog
	view.Groups = slices.Clone(view.Groups)
	p.newCatalog = &view
	p.requireNewestMachine()
	adopted := p.adoptNewKeyspaces()
	for g := range p.newCatalog.Live() {
		if g.ID == wire.MetadataGroup {
			continue
		}
		c := cmp.Or(adopted[g.ID], &choice{})
		c.group, c.isRouted = *g, slices.Contains(view.Routing.Shards[:], g.ID)
		for _, source := range s.all {
			if offer := source.Groups[g.ID]; offer != nil {
				c.offers = append(c.offers, offer)
			}
		}
		c.findTerms(ctx)
		p.choices = append(p.choices, c)
	}
	return p, cmp.Or(p.dropLeftOut(), context.Cause(ctx))
}

// requireNewestMachine makes the new cluster refuse programs that cannot read the states of some
// source. That is needed if a source is newer than the catalog, as a partial archive can be.
func (p *plan) requireNewestMachine() {
	was := p.newCatalog.Machine().Required
	for _, source := range p.all {
		p.newCatalog = p.newCatalog.WithMachine(source.Catalog.Machine())
	}
	if now := p.newCatalog.Machine().Required; now > was {
		p.notes = append(p.notes, fmt.Sprintf(
			"the machine version rises from %d to %d, which a source has: all nodes need the newer program", was, now))
	}
}

// adoptNewKeyspaces adds to the catalog the keyspaces that a source has, but that were created or
// restored after the catalog was saved. It returns a choice for each.
//
// An adopted keyspace does not inherit the policy that the catalog has under its name, because the
// earlier keyspace of that name may have been another tenant's.
func (p *plan) adoptNewKeyspaces() map[wire.GroupID]*choice {
	adopted := map[wire.GroupID]*choice{}
	groupByName := map[string]wire.GroupID{}
	for _, k := range p.newCatalog.Keyspaces() {
		groupByName[k.Name] = k.Group
	}

	for _, source := range p.all {
		for _, id := range slices.Sorted(maps.Keys(source.Groups)) {
			if c := p.adoptIfNew(source, id, groupByName); c != nil {
				adopted[id] = c
			}
		}
	}
	// Drop the unfinished imports of keyspaces. They cannot go on in the new cluster, and one of
	// them may have the id of an adopted keyspace.
	p.newCatalog.Imports = nil
	return adopted
}

// adoptIfNew adds the group id of source to the catalog if it is a keyspace that is newer than the
// catalog, and returns its choice. Otherwise it returns nil. groupByName has the group of each
// keyspace in the catalog, and adoptIfNew keeps it up to date.
func (p *plan) adoptIfNew(source *saved.Cluster, id wire.GroupID, groupByName map[string]wire.GroupID) *choice {
	offer := source.Groups[id]
	// A source sets NewName only if the catalog may not know the keyspace.
	name := offer.NewName
	if name == "" {
		return nil
	}
	// The catalog has deleted the group, or a restore has given its name to another group.
	if g, _ := p.newCatalog.FindGroup(id); g.Deleted || g.Stage().HasLostName() {
		return nil
	}
	// The catalog has the name for this group already, or for one that has got it later.
	owner := groupByName[name]
	if !recovery.GotNameAfter(p.newCatalog, id, owner) {
		return nil
	}

	replaces := owner != 0
	if replaces && offer.Open == nil {
		// The new group has no usable state. Keep the older group, and record the loss.
		source.Faults = append(source.Faults,
			fmt.Sprintf("keyspace %s is as it was before its last restore: %s", name, offer.Fault))
		return nil
	}
	if replaces {
		p.putGroup(catalog.Group{ID: owner, Deleted: true})
	}

	// A group without voters makes the catalog invalid, so give it those of group 0. Founded makes
	// them its members too. Which voters they are does not matter, because the restore places each
	// group anew.
	meta, _ := p.newCatalog.FindGroup(wire.MetadataGroup)
	p.putGroup(catalog.Group{ID: id, Kind: catalog.KeyspaceKind, Name: name, Voters: meta.Voters}.Founded())
	groupByName[name] = id
	p.newCatalog.UsesKeyspaces = true
	return &choice{
		adoptedLacks: "its trust and settings, because it is newer than the saved catalog",
		replaces:     replaces,
	}
}

// putGroup adds g to the catalog, or replaces the group with its id.
func (p *plan) putGroup(g catalog.Group) {
	i, found := slices.BinarySearchFunc(p.newCatalog.Groups, g.ID, func(g catalog.Group, id wire.GroupID) int {
		return cmp.Compare(g.ID, id)
	})
	if found {
		p.newCatalog.Groups[i] = g
	} else {
		p.newCatalog.Groups = slices.Insert(p.newCatalog.Groups, i, g)
	}
}

// dropLeftOut deletes from the catalog the groups that cannot be restored, and records what is
// missing. It then encodes and decodes the catalog to validate it.
func (p *plan) dropLeftOut() (err error) {
	var missing []catalog.Missing
	for _, c := range p.choices {
		if c.leftOut() {
			p.newCatalog.LeaveOut(c.group.ID)
		}
		// A keyspace that is left out is recorded as missing its keys. An adopted keyspace is
		// recorded as missing its policy (property.Terms, which is unrelated to Raft's terms).
		switch _, listed := c.describe(); {
		case c.group.Name == "" || !listed:
			// Record nothing for a group that is no keyspace, or that nobody will miss.
		case c.leftOut():
			missing = append(missing, catalog.Missing{
				Keyspace: c.group.Name,
				Name:     property.Keys,
				Value:    "no source had a usable state",
			})
		case c.adoptedLacks != "":
			missing = append(missing, catalog.Missing{Keyspace: c.group.Name, Name: property.Terms})
		}
	}

	p.recordMissing(missing)
	var state bytes.Buffer
	_, err = p.newCatalog.WriteState(&state)
	if err == nil {
		p.newCatalog, err = catalog.ReadState(p.catalogPosition().Index, &state)
	}
	if err != nil {
		return fmt.Errorf("make the catalog: %w", err)
	}
	return nil
}

// recordMissing records in the catalog what is not restored, so that status reports it. Such
// records need upgrade level 5, so it raises the level if needed. That is harmless, because no node
// of an earlier version runs in the new cluster.
//
// carry.ClusterMissing lists what a restore never carries over for the whole cluster, such as its
// backup. Package restore adds the records for that later, but recordMissing raises the level for
// them too.
func (p *plan) recordMissing(missing []catalog.Missing) {
	// Leave the catalog alone if it is still at the level of version 0.2 (not Upgraded), or if
	// nothing is missing.
	if !p.newCatalog.Upgraded || len(missing)+len(carry.ClusterMissing(property.WholeCluster, p.newCatalog)) == 0 {
		return
	}
	was := p.newCatalog.Level()
	p.newCatalog = p.newCatalog.WithRoomForMissing()
	if now := p.newCatalog.Level(); now > was {
		p.notes = append(p.notes, fmt.Sprintf(
			"the upgrade level rises from %d to %d, so that status can report what is missing: all nodes need this version",
			was,
			now,
		))
	}
	meta, _ := p.newCatalog.FindGroup(wire.MetadataGroup)
	meta.Missing = catalog.WithMissing(meta.Missing, missing...)
	p.putGroup(meta)
}

// catalogPosition returns the Raft index and term of the restored catalog. Both are at least 1, as
// in any log. The term is also at least the catalog's EpochTerm, because only a leader of a later
// term than that raises the epoch.
func (p *plan) catalogPosition() saved.Position {
	at := p.catalogSource.Groups[wire.MetadataGroup]
	return saved.Position{Index: max(at.Index, 1), Term: max(at.Term, p.catalogSource.Catalog.EpochTerm, 1)}
}

// findTerms fills in the Raft terms of the offers, which the method best needs to tell which state
// is newer. Looking a term up takes a request to the source, so it is done only for an offer whose
// index differs from that of another usable offer.
func (c *choice) findTerms(ctx context.Context) {
	for _, g := range c.offers {
		differs := func(o *saved.Group) bool { return o.Open != nil && o.Index != g.Index }
		if g.FindTerm != nil && slices.ContainsFunc(c.offers, differs) {
			g.Term = g.FindTerm(ctx)
		}
	}
}

// best returns the newest intact state, else the newest damaged one, else nil.
func (c *choice) best() (best *saved.Group) {
	for _, g := range c.offers {
		usable := g.Open != nil
		if usable && (best == nil || isBetterOffer(g, best)) {
			best = g
		}
	}
	return best
}

// isBetterOffer reports whether the state of a is preferred to that of b. An intact state is
// preferred to a damaged one, and otherwise the newer state is.
func isBetterOffer(a, b *saved.Group) bool {
	if a.Damaged != b.Damaged {
		return !a.Damaged
	}
	return a.Newer(b.Position)
}

// leftOut reports whether the new cluster lacks the group, because no source has a usable state. A
// group to which keys are routed cannot be left out, so it is restored empty.
func (c *choice) leftOut() bool { return c.best() == nil && !c.isRouted }

// describe says from which source the group is restored, and what it lacks. listed says whether to
// show the group to the operator. It is false for a group that is left out but that nobody will
// miss: a restore had set it aside, or it did not exist yet at the restored point in time.
func (c *choice) describe() (_ Group, listed bool) {
	g, best := Group{ID: c.group.ID, Keyspace: c.group.Name}, c.best()
	if best == nil {
		for _, offer := range c.offers {
			g.Lacks = joinClauses(g.Lacks, offer.Fault)
		}
		// If no source reports a fault for a keyspace, it was never saved, which does not count as
		// a loss. A group of kv without a state is always a loss.
		g.Lost = g.Lacks != "" || c.group.Kind == ""
		g.Lacks = "everything: " + cmp.Or(g.Lacks, "it was never saved")
		// Nobody misses a keyspace that was about to expire.
		return g, g.Lost && !c.group.Expires()
	}

	g.From = best.From
	g.Lacks = cmp.Or(best.Fault, best.Lacks)
	g.Lost = best.Fault != "" || c.replaces
	// Other offers may reach beyond the chosen state. Entries there that may be uncommitted are
	// only mentioned. Entries there that any source knows to be committed are a loss.
	var committed wire.Index
	for _, offer := range c.offers {
		committed = max(committed, offer.Committed)
		if offer != best && offer.Open != nil && offer.Index > max(best.Index, offer.Committed) {
			g.Lacks = joinClauses(g.Lacks, fmt.Sprintf("the end of the log in %s, which is not known to be committed",
				offer.From))
		}
	}
	if committed > best.Index {
		g.Lacks = joinClauses(fmt.Sprintf("the committed entries %d to %d of its log", best.Index+1, committed),
			g.Lacks)
		g.Lost = true
	}
	g.Lacks = joinClauses(g.Lacks, c.adoptedLacks)
	return g, true
}

func joinClauses(a, b string) string {
	if a == "" || b == "" {
		return a + b
	}
	return a + "; " + b
}

// result reports what the plan restores, from where, and what is lost.
func (p *plan) result() Result {
	r := Result{
		Cluster:        p.catalogSource.Name,
		Backup:         p.backup,
		Timeline:       p.timeline,
		BackupSettings: p.newCatalog.Backup(),
		Notes:          slices.Clone(p.notes),
	}
	for _, n := range p.newCatalog.Topology.Nodes {
		if n.State != catalog.NodeRemoved {
			r.Nodes = append(r.Nodes, n)
		}
	}

	for _, m := range carry.ClusterMissing(property.WholeCluster, p.newCatalog) {
		if m.Name == property.Backup {
			r.BackupFlags = append([]string{"--to"}, carry.BackupArguments(r.BackupSettings)...)
		}
	}

	meta := p.catalogSource.Groups[wire.MetadataGroup]
	r.Groups = []Group{{From: meta.From, Lacks: meta.Lacks}}
	if meta.Committed > meta.Index {
		r.Groups[0].Lacks = fmt.Sprintf("the committed entries %d to %d of its log", meta.Index+1, meta.Committed)
		r.Groups[0].Lost = true
	}

	for _, c := range p.choices {
		if g, listed := c.describe(); listed {
			r.Groups = append(r.Groups, g)
		}
	}

	for _, source := range p.all {
		r.Losses = append(r.Losses, source.Faults...)
		r.Notes = append(r.Notes, source.Notes...)
	}
	return r
}
