package standby

import (
	"maps"
	"slices"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/link"
	"flotilla/internal/link/linkwire"
	"flotilla/internal/link/source"
)

// side is a keyspace at one of the two clusters. Of the embedded fields, Known says that a replica
// has answered, Fenced that another keyspace has taken over from this one, and Empty that it has
// no data.
type side struct {
	*ops.DescribedKeyspace
	ops.Tenant
	link linkwire.Link
	// clusterID is the one that etcd's clients see.
	clusterID uint64
}

// isLinkedTo reports whether k follows other, which may be nil, or has taken over from it.
func (k *side) isLinkedTo(other *side) bool {
	return other != nil && k.link.State != linkwire.None && link.Pins(k.link, other.clusterID, other.ID)
}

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

// deletedNames returns the names of the keyspaces that a cluster remembers having deleted. It
// includes those whose certificates the cluster has revoked, because a revocation takes a name off
// the list of deleted ones. A revocation that the cluster has only copied proves nothing: a rebuilt
// cluster gets those from its own standby.
func deletedNames(s *ops.Site) map[string]bool {
	deleted := map[string]bool{}
	for _, name := range s.Former {
		deleted[name] = true
	}
	for _, r := range s.AllRevocations() {
		if r.Kind == catalog.RevokedKeyspace && r.Origin == 0 {
			deleted[r.Name] = true
		}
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

// comparison says what each keyspace that a declaration covers needs. Throughout this package,
// "here" is this cluster, the standby, and "there" is its source. A keyspace there is an original,
// and its follower here is a copy. The lists are sorted by name.
type comparison struct {
	declared    catalog.Standby
	here, there *ops.Site
	// local and remote have all keyspaces of the two clusters.
	local, remote map[string]*side
	// deleted has the names of the keyspaces that the source remembers to have deleted.
	deleted map[string]bool

	// follow has the keyspaces that need a link, or other addresses in their link. incomplete has
	// the keyspaces that have no complete copy yet, and can get one.
	follow, incomplete []string
	// copies follow their original, and get its policy. outdated follow this source too, but
	// another keyspace has taken their original's name there.
	copies, outdated []pair
	// primary has the keyspaces that take their writes here.
	primary  []string
	problems problems
}

// compare compares the descriptions of both clusters. It is a pure function. hadName reports
// whether a keyspace here ever had a name.
//
// The description there must have been read before the one here. A switch changes the standby
// first, so the other order could show an old source that already follows, beside a standby that
// has not switched yet.
func compare(d catalog.Standby, here, there *ops.Site, hadName func(string) bool) *comparison {
	c := &comparison{
		declared: d,
		here:     here,
		there:    there,
		local:    sidesOf(here),
		remote:   sidesOf(there),
		deleted:  deletedNames(there),
	}
	names := slices.AppendSeq(slices.Collect(maps.Keys(c.local)), maps.Keys(c.remote))
	slices.Sort(names)
	for _, name := range slices.Compact(names) {
		switch p := (pair{name, c.local[name], c.remote[name]}); {
		case !d.Covers(name):
			// The declaration leaves this name alone.
		case p.there != nil && (!p.there.Known || p.here != nil && !p.here.Known):
			c.compareUnanswered(p)
		case p.here == nil:
			c.compareAbsent(p, hadName(name))
		case p.here.link.Follows():
			c.compareFollower(p)
		case p.here.Fenced:
			c.compareFenced(p)
		case p.here.Known:
			c.compareWritable(p)
		}
	}
	return c
}

func (c *comparison) needsCopy(name string) {
	c.follow = append(c.follow, name)
	c.incomplete = append(c.incomplete, name)
}

// compareUnanswered reports a keyspace that has no answering replica at one of the two clusters. If
// it is known to be a copy, it still gets the policy of its original. Access is stored in the
// catalog, so a suspension or a distrust can be copied without those replicas.
func (c *comparison) compareUnanswered(p pair) {
	c.problems.add(unanswered, p.name)
	if p.here != nil && p.here.link.Follows() && p.here.isLinkedTo(p.there) {
		c.copies = append(c.copies, p)
	}
}

// compareAbsent handles a keyspace that exists only at the source.
func (c *comparison) compareAbsent(p pair, hadName bool) {
	switch {
	case p.there.link.Follows() && hadName:
		// The source has the copy of a keyspace that was deleted here. The other cluster
		// reports that.
	case p.there.link.Follows():
		c.problems.add(sourceFollows, p.name)
	case p.there.Fenced:
		c.problems.add(sourceFenced, p.name)
	default:
		c.needsCopy(p.name)
	}
}

// compareFollower handles a keyspace here that follows some source.
func (c *comparison) compareFollower(p pair) {
	l := p.here.link
	switch {
	case p.here.isLinkedTo(p.there):
		c.copies = append(c.copies, p)
		// Following again would discard a diverged copy, which is the operator's decision.
		if l.State == linkwire.Diverged {
			c.problems.add(diverged, p.name)
			return
		}
		if l.State == linkwire.Copying {
			c.incomplete = append(c.incomplete, p.name)
		}
		// Leave a link that forwards as it is. Its credentials can write, and those of the
		// declaration may not.
		asDeclared := slices.Equal(l.Endpoints, source.OfKeyspace(c.declared.Of, p.name)) &&
			l.Credentials == c.declared.Credentials
			// Follow again to correct the addresses, or to adopt a link that came with a restored
			// cluster.
		if (!asDeclared || l.Cause == linkwire.CauseInherited) && !l.Forward && l.State != linkwire.Switching {
			c.follow = append(c.follow, p.name)
		}
	case !c.namesSource(p):
		// The link leads to another source. In the later cases it leads to the declared one, but
		// the original is no longer there.
		if p.there != nil && !p.there.link.Follows() {
			c.problems.add(followsAnother, p.name)
		}
	case p.there == nil && (c.deleted[p.name] || link.SourceDeleted(l)):
		// The link's own record counts too, because a rebuilt source has forgotten its deletions.
		c.problems.add(deletedThere, p.name)
	case p.there == nil:
		c.problems.add(missingThere, p.name)
	case p.there.link.Follows():
		c.problems.add(bothFollow, p.name)
	default:
		c.outdated = append(c.outdated, p)
		c.problems.add(replaced, p.name)
	}
}

// namesSource reports whether the link of the keyspace here leads to its name at the
// declared source.
func (c *comparison) namesSource(p pair) bool {
	ports, keyspace := source.CutKeyspace(p.here.link.Endpoints)
	return keyspace == p.name &&
		slices.ContainsFunc(ports, func(port string) bool {
			return slices.Contains(c.declared.Of, port)
		})
}

// compareFenced handles a keyspace here from which another has taken over. It becomes a copy of the
// one at the source.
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
// keyspace of that name takes writes too.
func (c *comparison) compareWritable(p pair) {
	c.primary = append(c.primary, p.name)
	switch {
	case p.there == nil, p.there.link.Follows(), p.there.Fenced:
		// The source has no keyspace of this name that takes writes.
	case p.here.link.State == linkwire.Switched && (p.here.isLinkedTo(p.there) || c.namesSource(p)):
		// The link fences the source's keyspace, or reports why it cannot.
	case p.there.isLinkedTo(p.here):
		c.problems.add(notFencedYet, p.name)
	case p.there.Empty: // there is nothing to protect
	case p.here.Empty:
		c.problems.add(emptyInTheWay, p.name)
	default:
		c.problems.add(ownData, p.name)
	}
}

// isCopy reports whether the keyspace of a name here follows this source.
func (c *comparison) isCopy(name string) bool {
	k := c.local[name]
	if k == nil || !k.link.Follows() || !c.declared.Covers(name) {
		return false
	}
	there := c.remote[name]
	return k.isLinkedTo(there) || c.namesSource(pair{name, k, there})
}

// plan returns c as the reply of a command. changed has the keyspaces whose policy differs, sorted.
func (c *comparison) plan(changed []string) ops.StandbyPlan {
	p := ops.StandbyPlan{
		Declared: c.declared,
		Copy:     slices.Clone(c.incomplete),
		Primary:  c.primary,
		Orphans:  c.problems.names[deletedThere],
		Problems: c.problems.sentences(),
		Warnings: c.warnings(),
	}
	p.Declared.Life = c.there.Life
	for _, name := range c.problems.names[unanswered] {
		if c.local[name] == nil {
			p.Copy = append(p.Copy, name)
		}
	}

	slices.Sort(p.Copy)
	for _, cause := range []cause{ownData, emptyInTheWay, followsAnother, sourceFollows, sourceFenced} {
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
