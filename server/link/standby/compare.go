package standby

import (
	"maps"
	"slices"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/linkwire"
	"flotilla/server/link"
	"flotilla/server/link/source"
)

// comparison says what must be done for each keyspace so that this cluster ("here") is a standby of
// its source ("there"). For example, if keyspace a takes writes there and does not exist here, it
// needs a link, through which a copy here will follow the original there. If a takes writes and has
// data at both clusters, that is a problem for the operator.
//
// Either cluster's keyspace can be found following, writable, or fenced (refusing writes). That is
// because the roles change: in a switch, the copy begins to take writes and fences the original,
// which may later become a copy in turn.
//
// The function compare fills in the lists below, which are sorted by name.
type comparison struct {
	// declared is the operator's declaration. It has the addresses of the source (Of), and says
	// which names are to be copied (Covers).
	declared    catalog.Standby
	here, there *ops.Site
	// keyspacesHere and keyspacesThere have all keyspaces of the two clusters, by name.
	keyspacesHere, keyspacesThere map[string]*side
	// deleted has the names of the keyspaces that the source remembers having deleted. revoked has
	// the names whose certificates it has revoked.
	deleted, revoked map[string]bool

	// needLink has the keyspaces that need a link, or other addresses in their link. incomplete has
	// the keyspaces that have no complete copy yet, and can get one.
	needLink, incomplete []string
	// copies are the keyspaces that follow their original, and so are to get its access and
	// settings (its policy). That includes those whose original was restored. outdated follow this
	// source too, but another tenant has the name of their original there.
	copies, outdated []pair
	// needFence have taken over from their original, and have yet to fence it.
	needFence []pair
	// primary has the keyspaces that take their writes here.
	primary  []string
	problems problems
}

// side is a keyspace at one of the two clusters that type comparison compares. Of the embedded
// fields, Known says that a replica has answered, and Empty that the keyspace has no data. Fenced
// says that it refuses writes, because another keyspace has taken over from it. link says which
// keyspace it follows, or has followed.
type side struct {
	*ops.DescribedKeyspace
	ops.Tenant
	link linkwire.Link
	// clusterID is the id under which the keyspace appears to etcd's clients.
	clusterID uint64
}

// isLinkedTo reports whether k follows other or has taken over from it. link.Pins compares ids, so
// a later keyspace of the same name does not match. other may be nil.
func (k *side) isLinkedTo(other *side) bool {
	return other != nil && k.link.State != linkwire.None && link.Pins(k.link, other.clusterID, other.ID)
}

// isLinkedToTenantOf is like isLinkedTo, but also matches if a restore has put other in the place
// of the keyspace that k is linked to.
func (k *side) isLinkedToTenantOf(other *side) bool {
	return k.isLinkedTo(other) || (other != nil && k.link.State != linkwire.None && link.PinsTenant(k.link, other.ID))
}

// sidesOf returns the keyspaces in s, the description of one cluster, by name.
func sidesOf(s *ops.Site) map[string]*side {
	sides := map[string]*side{}
	for i, t := range s.Tenants {
		k := &s.Description.Keyspaces[i]
		l, err := linkwire.Read(t.Link)
		t.Known = t.Known && err == nil
		sides[k.Name] = &side{k, t, l, catalog.EtcdClusterID(s.Cluster, k.Group)}
	}
	return sides
}

// revokedNames returns the names whose certificates a cluster has revoked itself (Origin is 0). A
// cluster that was rebuilt copies revocations from its own standby, and those prove no deletion.
func revokedNames(s *ops.Site) map[string]bool {
	revoked := map[string]bool{}
	for _, r := range s.AllRevocations() {
		if r.Kind == catalog.RevokedKeyspace && r.Origin == 0 {
			revoked[r.Name] = true
		}
	}
	return revoked
}

// deletedNames returns the names of the keyspaces that a cluster remembers having deleted. The
// cluster lists such a name in s.Former, until the keyspace's certificates are revoked. From then
// on the name is among the revocations instead. Names that are in use again are left out.
func deletedNames(s *ops.Site) map[string]bool {
	deleted := revokedNames(s)
	for _, name := range s.Former {
		deleted[name] = true
	}
	for i := range s.Description.Keyspaces {
		delete(deleted, s.Description.Keyspaces[i].Name)
	}
	return deleted
}

// pair is one name at both clusters. A side is nil if that cluster has no such keyspace.
type pair struct {
	name        string
	here, there *side
}

// compare compares the descriptions of both clusters. It is a pure function. hadName reports
// whether this cluster has ever had a keyspace of the given name.
//
// The description there must have been read before the one here. In a switch, the standby takes
// over first, and the old source begins to follow it afterwards. If the descriptions were read in
// the other order, the two keyspaces could seem to follow each other.
func compare(d catalog.Standby, here, there *ops.Site, hadName func(string) bool) *comparison {
	c := &comparison{
		declared:       d,
		here:           here,
		there:          there,
		keyspacesHere:  sidesOf(here),
		keyspacesThere: sidesOf(there),
		deleted:        deletedNames(there),
		revoked:        revokedNames(there),
	}
	names := slices.AppendSeq(slices.Collect(maps.Keys(c.keyspacesHere)), maps.Keys(c.keyspacesThere))
	slices.Sort(names)
	for _, name := range slices.Compact(names) {
		switch p := (pair{name, c.keyspacesHere[name], c.keyspacesThere[name]}); {
		case !d.Covers(name):
			// The declaration leaves this name alone.
		case p.there != nil && (!p.there.Known || (p.here != nil && !p.here.Known)):
			// The keyspace exists there, but no replica has answered at one of the two clusters.
			c.compareUnanswered(p)
		case p.here == nil:
			c.compareAbsent(p, hadName(name))
		case p.here.link.Follows():
			c.compareFollower(p)
		case p.here.Fenced:
			c.compareFenced(p)
		case p.here.Known:
			// The keyspace here neither follows nor is fenced, so it takes writes. One that exists
			// only here and has not answered matches no case, and is left alone.
			c.compareWritable(p)
		}
	}
	return c
}

// needsCopy records that a keyspace needs a link and a first copy of its data.
func (c *comparison) needsCopy(name string) {
	c.needLink = append(c.needLink, name)
	c.incomplete = append(c.incomplete, name)
}

// leaveOutReserved takes back the copies that cannot be made, because their name is reserved here
// for another tenant than that of the original.
func (c *comparison) leaveOutReserved(isReserved func(name string, original *side) bool) {
	reserved := map[string]bool{}
	for _, name := range c.needLink {
		if c.keyspacesHere[name] == nil && isReserved(name, c.keyspacesThere[name]) {
			reserved[name] = true
			c.problems.add(nameReserved, name)
		}
	}
	c.needLink = slices.DeleteFunc(c.needLink, func(name string) bool { return reserved[name] })
	c.incomplete = slices.DeleteFunc(c.incomplete, func(name string) bool { return reserved[name] })
}

// compareUnanswered reports a keyspace that has no answering replica at one of the two clusters. If
// it is known to be a copy, it still gets the policy of its original. The policy is stored in the
// catalog, so it can be copied without those replicas, for example when a tenant is suspended.
func (c *comparison) compareUnanswered(p pair) {
	c.problems.add(unanswered, p.name)
	if p.here == nil || !p.here.link.Follows() {
		return
	}
	if p.here.isLinkedTo(p.there) || (p.here.isLinkedToTenantOf(p.there) && c.followsOriginal(p)) {
		c.copies = append(c.copies, p)
	}
}

// compareAbsent handles a keyspace that exists only at the source.
func (c *comparison) compareAbsent(p pair, hadName bool) {
	switch {
	case p.there.link.Follows() && hadName:
		// The keyspace there is a copy of one that was deleted here. The other cluster
		// reports that.
	case p.there.link.Follows():
		c.problems.add(sourceFollows, p.name)
	case p.there.Fenced:
		c.problems.add(sourceFenced, p.name)
	default:
		c.needsCopy(p.name)
	}
}

// compareFollower handles a keyspace here that follows some source. The ids are tested before the
// URLs, because a site that was restored or rebuilt may have other addresses.
func (c *comparison) compareFollower(p pair) {
	l := p.here.link
	switch {
	case p.here.isLinkedTo(p.there):
		c.addCopy(p)
		c.compareLink(p)
	case p.there != nil && p.there.link.Follows() &&
		(p.here.isLinkedToTenantOf(p.there) || p.there.isLinkedToTenantOf(p.here)):
		c.problems.add(bothFollow, p.name)
	case p.here.isLinkedToTenantOf(p.there) && !c.followsOriginal(p) && mayLinkAgain(l):
		// The original was restored at other addresses. Once the link has those, it goes on as in
		// the case below of a restore in place, and keeps this copy if it may have lost writes.
		c.addCopy(p)
		c.problems.add(replaced, p.name)
		c.needLink = append(c.needLink, p.name)
	case !c.followsOriginal(p):
		// The link leads to another source. In the cases below it leads to the declared source, but
		// its original is gone from there.
		if p.there != nil && !p.there.link.Follows() {
			c.problems.add(followsAnother, p.name)
		}
	case p.there == nil && (c.deleted[p.name] || link.SourceDeleted(l)):
		// The original was deleted. The link's own record of that counts too, because a rebuilt
		// source has forgotten its deletions.
		c.problems.add(deletedThere, p.name)
	case p.there == nil:
		c.problems.add(missingThere, p.name)
	case p.there.link.Follows():
		c.problems.add(bothFollow, p.name)
	case p.here.isLinkedToTenantOf(p.there):
		// The original was restored. Until the link has copied it anew, a failover would bring the
		// tenant's clients to this copy, so it needs the policy. The link is left as it is, since
		// it alone judges whether the restored keyspace may replace the copy.
		c.addCopy(p)
		c.problems.add(replaced, p.name)
	default:
		// The source has a keyspace of this name, but it is not the one that the link follows.
		c.outdated = append(c.outdated, p)
		c.problems.add(replaced, p.name)
	}
}

// addCopy records that the keyspace here is a copy of the tenant at the declared source.
func (c *comparison) addCopy(p pair) {
	c.copies = append(c.copies, p)
	switch p.here.link.State {
	case linkwire.Diverged:
		c.problems.add(diverged, p.name)
	case linkwire.Copying:
		c.incomplete = append(c.incomplete, p.name)
	}
}

// compareLink decides whether the link of a copy that follows its original is set up again.
func (c *comparison) compareLink(p pair) {
	if mayLinkAgain(p.here.link) && !c.isLinkAsDeclared(p) {
		c.needLink = append(c.needLink, p.name)
	}
}

// compareSwitched handles a keyspace that has taken over, and whose original takes writes too. Its
// link gets the declared addresses and credentials. Those have just worked, and its own may be from
// before a disaster.
func (c *comparison) compareSwitched(p pair) {
	if !p.here.isLinkedToTenantOf(p.there) {
		return
	}
	c.needFence = append(c.needFence, p)
	if !c.isLinkAsDeclared(p) {
		c.needLink = append(c.needLink, p.name)
	}
}

func (c *comparison) isLinkAsDeclared(p pair) bool {
	l := p.here.link
	return slices.Equal(l.Endpoints, source.OfKeyspace(c.declared.Of, p.name)) && l.Credentials == c.declared.Credentials
}

// mayLinkAgain reports whether the declaration may set the link l up again. Three kinds never are.
// A diverged copy differs from its original: following again would replace it, and only the
// operator may decide that. A switch that is under way must not be disturbed. And a link that
// forwards writes needs credentials that can write, which those of the declaration may not.
func mayLinkAgain(l linkwire.Link) bool {
	return l.State != linkwire.Diverged && l.State != linkwire.Switching && !l.Forward
}

// followsOriginal reports whether the link of the keyspace here leads to the keyspace of the same
// name at the declared source, or would if the source had one.
func (c *comparison) followsOriginal(p pair) bool {
	urls := p.here.link.Endpoints
	// pinsAnother may search all keyspaces, so it is asked only if its answer counts.
	_, named := source.CutKeyspace(urls)
	isAnother := named == "" && c.pinsAnother(p)
	return linkwire.FollowsOriginal(urls, c.declared.Of, p.name, isAnother)
}

// pinsAnother reports whether the ids in the link of the keyspace here stand for another tenant
// than the one that has its name at the source. If none has that name, the pinned tenant must be
// there under another.
func (c *comparison) pinsAnother(p pair) bool {
	if p.there != nil {
		return !p.here.isLinkedToTenantOf(p.there)
	}
	for _, there := range c.keyspacesThere {
		if p.here.isLinkedToTenantOf(there) {
			return true
		}
	}
	return false
}

// compareFenced handles a keyspace here that is fenced, because another has taken over from it. It
// becomes a copy of the keyspace at the source.
func (c *comparison) compareFenced(p pair) {
	switch {
	case p.there == nil, p.there.link.Follows():
		// The tenant was deleted after it had moved away, or the other cluster is still switching.
	case p.there.Fenced:
		c.problems.add(bothFenced, p.name)
	default:
		c.needsCopy(p.name)
	}
}

// compareWritable handles a keyspace that takes writes here. That is a problem if the source's
// keyspace of that name takes writes too. The side that has lost a switch is known by its tenant,
// because it may have been restored since.
func (c *comparison) compareWritable(p pair) {
	c.primary = append(c.primary, p.name)
	switch {
	case p.there == nil, p.there.link.Follows(), p.there.Fenced:
		// The source has no keyspace of this name that takes writes.
	case p.here.link.State == linkwire.Switched && (p.here.isLinkedToTenantOf(p.there) || c.followsOriginal(p)):
		// The keyspace here has just taken over from the one there. Its link fences that keyspace,
		// or reports why it cannot.
		c.compareSwitched(p)
	case p.there.isLinkedToTenantOf(p.here):
		// The keyspace there has taken over from the one here.
		c.problems.add(notFencedYet, p.name)
	case p.there.Empty: // the source has no data that needs a copy
	case p.here.Empty:
		c.problems.add(emptyInTheWay, p.name)
	default:
		c.problems.add(ownData, p.name)
	}
}

// isCopy reports whether the keyspace of a name here follows this source.
func (c *comparison) isCopy(name string) bool {
	k := c.keyspacesHere[name]
	if k == nil || !k.link.Follows() || !c.declared.Covers(name) {
		return false
	}
	there := c.keyspacesThere[name]
	return k.isLinkedTo(there) || c.followsOriginal(pair{name, k, there})
}

// hasPassedOn reports whether the keyspace of a name here is a copy, and the certificates that the
// source issues for that name from now on may be another tenant's. Another tenant id alone does not
// show that: the name may have been used again for the same clients, who then need the copy. A
// revocation shows other clients.
//
// The source may be lost before its next keyspace of the name is seen here. So it is enough that
// it has deleted the original, and has revoked the name since, which takes the name out of Former.
// A source with another history hash may only have lost the original.
func (c *comparison) hasPassedOn(name string) bool {
	if !c.revoked[name] || !c.isCopy(name) {
		return false
	}
	if there := c.keyspacesThere[name]; there != nil {
		return !c.keyspacesHere[name].isLinkedToTenantOf(there)
	}
	return c.there.HistoryHash == c.declared.HistoryHash && !slices.Contains(c.there.Former, name)
}

// plan returns c in the form that the commands show to the operator. changed has the keyspaces
// whose policy differs from that of their original, sorted.
func (c *comparison) plan(changed []string) ops.StandbyPlan {
	p := ops.StandbyPlan{
		Declared: c.declared,
		Copy:     slices.Clone(c.incomplete),
		Primary:  c.primary,
		Orphans:  c.problems.names[deletedThere],
		Problems: c.problems.sentences(),
		Warnings: c.warnings(),
		Adopts:   c.adoptable(),
		Fences:   c.newFences(),
	}
	// Record the number that identifies the source's present history. A different number later
	// shows that the source was rebuilt or restored.
	p.Declared.HistoryHash = c.there.HistoryHash
	// A keyspace that is missing here needs a copy, even if its original has not answered.
	for _, name := range c.problems.names[unanswered] {
		if c.keyspacesHere[name] == nil {
			p.Copy = append(p.Copy, name)
		}
	}

	slices.Sort(p.Copy)
	for _, cause := range []cause{ownData, emptyInTheWay, followsAnother, nameReserved, sourceFollows, sourceFenced} {
		p.Conflicts = append(p.Conflicts, c.problems.names[cause]...)
	}

	for _, copied := range c.copies {
		if _, incomplete := slices.BinarySearch(c.incomplete, copied.name); incomplete {
			continue
		}
		if _, differs := slices.BinarySearch(changed, copied.name); differs {
			p.Update = append(p.Update, copied.name)
		} else {
			p.Current = append(p.Current, copied.name)
		}
	}
	return p
}
