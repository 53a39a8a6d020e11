package backup

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"flotilla/client"
	"flotilla/cmd/flotilla/internal/aside"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/stage"
	"flotilla/internal/util/textutil"
	"flotilla/raft/wire"
	"flotilla/server/backup"
)

// A purge leaves the copies of a tenant alone, even the deleted ones. A copy may have become a
// tenant of its own, as one made from a template does, and then has data that nobody else has.

// leftovers are the keyspaces that keep a purge from being complete.
type leftovers struct {
	// certain have data of a purged tenant. possible may have some, since no catalog could be read
	// that says whose data they have, or whose keyspace was purged.
	certain, possible []ops.Origin
	// recorded is that of ops.Origins.
	recorded bool
}

// findLeftovers looks for the data of the purged tenants in the backup, and in the cluster if c has
// a Client.
func (q *purgeChoice) findLeftovers(c connect.Connection, reader *backup.Reader, plan purgePlan) (leftovers, error) {
	if q.isExact() && len(plan.purged) == 0 {
		// When the purge is repeated, only a saved catalog still knows the keyspace.
		k, err := reader.FindPurged(c.BaseCtx, q.name, q.group, q.tenant)
		if err != nil {
			return leftovers{}, err
		}
		k.Group, k.Tenant = q.group, cmp.Or(q.tenant, k.Tenant)
		plan.purged = []backup.Namesake{k}
	}
	all, err := reader.Origins(c.BaseCtx)
	if err != nil {
		return leftovers{}, err
	}
	if c.Client != nil {
		present, err := ops.AllOrigins(c.BaseCtx, connect.PerRequest{Connection: c}, false)
		switch {
		case errors.Is(err, client.ErrUsage):
			all.Recorded = false // A node that lacks the operation keeps the level below 10.
		case err != nil:
			return leftovers{}, err
		default:
			all = withPresent(all, present)
		}
	}
	return q.leftoversAmong(all, plan), nil
}

// withPresent corrects the origins from the backup by those from the cluster, which are newer.
func withPresent(saved, present ops.Origins) ops.Origins {
	byGroup := map[wire.GroupID]ops.Origin{}
	for _, o := range saved.Keyspaces {
		o.Deleted = true
		byGroup[o.Group] = o
	}
	for _, o := range present.Keyspaces {
		byGroup[o.Group] = o
	}
	all := ops.Origins{Recorded: present.Recorded}
	for _, id := range slices.Sorted(maps.Keys(byGroup)) {
		all.Keyspaces = append(all.Keyspaces, byGroup[id])
	}
	return all
}

// leftoversAmong picks the leftovers of plan from all keyspaces.
func (q *purgeChoice) leftoversAmong(all ops.Origins, plan purgePlan) leftovers {
	purged := groupsOf(plan.purged)
	// The copies that were made at the other site know a tenant only by its lineage.
	isPurged := func(id uint64) bool {
		return id != 0 && slices.ContainsFunc(plan.purged, func(k backup.Namesake) bool { return k.Tenant == id || k.Lineage == id })
	}
	isOfUnknownTenant := slices.ContainsFunc(plan.purged, func(k backup.Namesake) bool { return k.Tenant == 0 })
	// --group asks for only a part of a tenant, and so does --earlier for the one that has the
	// name.
	isPartial := func(lineage uint64) bool {
		hasName := func(o ops.Origin) bool { return o.Name == q.name && o.Lineage == lineage && !o.Deleted }
		return q.group != 0 || (q.tenant == 0 && slices.ContainsFunc(all.Keyspaces, hasName))
	}

	left := leftovers{recorded: all.Recorded}
	for _, o := range all.Keyspaces {
		// Group ids only rise, so a copy has a higher one than its source.
		isLater := len(purged) == 0 || o.Group > slices.Min(purged)
		lacksEvidence := (o.Tenant == 0 && len(o.CopyOf) == 0) || (len(o.CopyOf) > 0 && isOfUnknownTenant)
		switch {
		case slices.Contains(purged, o.Group):
			// The cluster may still show its deletion.
		case isPurged(o.Tenant) || isPurged(o.Lineage):
			if !isPartial(o.Lineage) {
				left.certain = append(left.certain, o)
			}
		case slices.ContainsFunc(o.CopyOf, isPurged) || q.wasResumed(o, plan):
			left.certain = append(left.certain, o)
		case all.Recorded && isLater && lacksEvidence && (o.OwnName != q.name || len(o.CopyOf) > 0):
			left.possible = append(left.possible, o)
		}
	}
	return left
}

// wasResumed reports whether the name of o shows that it resumes a keyspace of a purged tenant.
// That is the only evidence for one that was resumed below upgrade level 10.
func (q *purgeChoice) wasResumed(o ops.Origin, plan purgePlan) bool {
	isSource := func(id wire.GroupID) bool { return strings.HasSuffix(o.OwnName, stage.ReplacedSuffix(id)) }
	return len(o.CopyOf) == 0 && stage.MayBeResumedFrom(o.OwnName, q.name) && !slices.ContainsFunc(plan.spared, isSource)
}

// describeLeftovers returns a sentence for each keyspace that has data of the purged tenant.
func (q *purgeChoice) describeLeftovers(left leftovers) (notes []string) {
	for _, o := range left.certain {
		purge := aside.Subject{OwnName: o.OwnName, Group: o.Group}.Purge(q.source...)
		switch {
		case q.force:
			notes = append(notes, aside.DescribeDeletedCopy(o, q.name, append(purge, "--force")))
		case o.Deleted:
			notes = append(notes, aside.DescribeDeletedCopy(o, q.name, purge))
		default:
			notes = append(notes, aside.DescribeCopy(o, q.name))
		}
	}
	if !left.recorded {
		notes = append(notes, aside.UnrecordedCopies)
	}
	return notes
}

// commandToRepeat returns the purge that looks for the same leftovers again. The plain name will
// not do, because the backup no longer has it.
func (q *purgeChoice) commandToRepeat(plan purgePlan) textutil.Command {
	subject := plan.subject
	if n := len(plan.purged); q.earlier && !q.isExact() && n > 0 {
		subject.Tenant, subject.Group = plan.purged[n-1].Tenant, plan.purged[n-1].Group
	}
	if q.force {
		return append(subject.Purge(q.source...), "--force")
	}
	return subject.Purge(q.source...)
}

// verdict returns the error of a purge that has left something behind, or nil. done says what the
// purge has removed, and again is the command that repeats it.
func (left leftovers) verdict(done string, again textutil.Command) error {
	var cause error
	var hint string
	switch {
	case len(left.certain) > 0:
		cause = fmt.Errorf("the purge is not complete: %s, but the data is also in %s", done, namesOf(left.certain))
		hint = fmt.Sprintf("delete and purge each of those that must go too, and then check with '%s'", again)
	case len(left.possible) > 0:
		cause = fmt.Errorf("the purge may not be complete: %s, but no catalog that can be read says whether the data "+
			"was copied to %s", done, namesOf(left.possible))
		hint = fmt.Sprintf("for an encrypted backup, add --identity FILE to '%s'; any other has a damaged catalog", again)
	default:
		return nil
	}
	return exit.Named(exit.Unknown, "purge_incomplete", cause, hint)
}

// maxNamedLeftovers bounds the names in an error, for a template with many copies.
const maxNamedLeftovers = 10

func namesOf(keyspaces []ops.Origin) string {
	var names []string
	for _, o := range keyspaces {
		names = append(names, o.Name)
	}
	slices.Sort(names)
	names = slices.Compact(names)
	if more := len(names) - maxNamedLeftovers; more > 0 {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:maxNamedLeftovers], ", "), more)
	}
	return strings.Join(names, ", ")
}
