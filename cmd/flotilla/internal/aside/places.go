package aside

import (
	"fmt"
	"slices"
	"sync"

	"flotilla/client/declared"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/status/serving"
	"flotilla/internal/host/replica/kept"
	"flotilla/internal/operator/purge"
	"flotilla/internal/util/textutil"
	"flotilla/raft/wire"
)

// Places are the places that have data of keyspaces besides their replicas. A deletion or a purge
// leaves them as they are, so it names them.
type Places struct {
	// byName has a sentence for each place of a keyspace.
	byName map[string][]string
	// gaps has a sentence for each place that could not be checked, and so may have any of them.
	gaps []string
	// namesakes are the keyspaces that have had one of the names, until addNamesakes has them.
	namesakes []ops.ReplacedKeyspace

	mu      sync.Mutex
	deleted []string
}

func (p *Places) of(name string) []string { return slices.Concat(p.byName[name], p.gaps) }

// Deleted notes that a keyspace has been deleted, and returns the sentences about it. It is safe
// for concurrent use.
func (p *Places) Deleted(name string) []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.deleted = append(p.deleted, name)
	return p.of(name)
}

// OfDeleted returns all that Deleted has returned, with each sentence once.
func (p *Places) OfDeleted() (all []string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.deleted) == 0 {
		return nil
	}
	for _, name := range slices.Sorted(slices.Values(p.deleted)) {
		all = append(all, p.byName[name]...)
	}
	return append(all, p.gaps...)
}

// BeforeDeletion finds the places of keyspaces that are about to be deleted. It must be called
// before that, while the nodes can still tell the names of their groups. It never fails, since a
// node that is down must not keep a tenant from being deleted.
func BeforeDeletion(c connect.Connection, names []string) *Places {
	p := find(c, ops.AsideQuery{Keyspaces: names})
	ctx, cancel := c.OperationContext()
	defer cancel()
	backup, err := c.BackupSettings(ctx)
	if err != nil {
		p.addGap("the cluster has not said whether it has a backup, which would still have the data")
	}
	left := askForLeftTimelines(c)
	copies := p.askForCopies(c)
	hasCopies := len(copies.Keyspaces) > 0 || len(copies.Followers) > 0
	if backup.IsZero() && len(left.Timelines) == 0 && len(p.namesakes) == 0 && !hasCopies {
		return p
	}

	// Only the private key tells the tenants of an encrypted backup apart.
	isEncrypted := len(backup.Recipients) > 0
	subjects := describe(c, names, !isEncrypted)
	p.addNamesakes(c, subjects)
	p.addCopies(copies.Keyspaces, subjects)
	p.addFollowers(copies.Followers, subjects)
	for _, s := range subjects {
		if backup.IsZero() {
			break
		}
		p.add(s.Name, "whatever the backup has of %s stays until its retention ends, or until %s", s.Name, purgeInPresentTimeline(s))
		if isEncrypted && s.Owner != 0 && s.Name == s.OwnName {
			p.add(s.Name, "that purge leaves what %s had before a restore in place: "+
				"to remove that too, give --tenant %016x and --identity in place of --group", s.Name, s.Owner)
		}
	}
	p.addLeftTimelines(left, subjects, !backup.IsZero())
	return p
}

// describe says which keyspaces have the names now. One that is set aside stands only for its
// group, because its tenant may live on.
func describe(c connect.Connection, names []string, byTenant bool) (subjects []purge.Subject) {
	var present map[string]declared.Actual
	if state, err := declared.Read(c.BaseCtx, connect.PerRequest{Connection: c}, names...); err == nil {
		present = state.Keyspaces
	}
	setAside := c.SetAsideAmong(names)
	for _, name := range names {
		s := purge.Subject{Name: name, OwnName: name, Group: present[name].Group, Owner: present[name].Tenant}
		s.Lineage = present[name].Lineage
		if k, found := setAside[name]; found {
			_, s.OwnName = serving.StageOf(k)
		} else if byTenant {
			s.Tenant = present[name].Tenant
		}
		// A plain purge might be run when the name is another tenant's. So none is advised for a
		// name that is free, as when a deletion is repeated.
		if s.Group != 0 || present == nil {
			subjects = append(subjects, s)
		}
	}
	return subjects
}

// AfterPurge finds the places of a keyspace whose groups were removed from the backup. c has no
// Client if the backup was read without its cluster. otherTimelines are those at the purged
// location.
func AfterPurge(c connect.Connection, s purge.Subject, groups []wire.GroupID, otherTimelines, place []string) (sentences []string) {
	var left ops.LeftTimelines
	if c.Client == nil {
		unasked := "no node was asked, and one may have set data of " + s.Name + " aside: see `flotilla aside list`"
		sentences = []string{unasked, unknownPlaces}
	} else {
		left = askForLeftTimelines(c)
		p := find(c, ops.AsideQuery{Keyspaces: []string{s.Name}, Groups: groups})
		p.addNamesakes(c, []purge.Subject{s})
		p.addLeftTimelines(left, []purge.Subject{s}, true)
		sentences = p.of(s.Name)
	}

	// Any other timeline may be that of an unrelated cluster, so no purge is advised for it.
	for _, timeline := range otherTimelines {
		if !slices.ContainsFunc(left.Timelines, func(l ops.LeftTimeline) bool { return l.AtPresentLocation && l.Timeline == timeline }) {
			look := slices.Concat(textutil.Command{"flotilla", "backup", "list", s.Name}, place)
			look = append(look, "--life", fmt.Sprintf("%.8s", timeline))
			sentences = append(sentences,
				fmt.Sprintf("the backup has another timeline, %s, which is not purged: see '%s'", timeline, look))
		}
	}
	return sentences
}

// unknownPlaces is said of a backup whose former locations are not all known.
const unknownPlaces = "if the backup has used other locations, they may still hold the data"

// askForLeftTimelines returns the timelines that the backup has left. After an error the list is
// empty and not complete.
func askForLeftTimelines(c connect.Connection) ops.LeftTimelines {
	ctx, cancel := c.OperationContext()
	defer cancel()
	left, _ := ops.ShowLeftTimelines.Call(ctx, c, ops.None{})
	return left
}

// addLeftTimelines adds a sentence for each timeline that the backup has left. Nothing expires
// there, and no catalog there has the deletion, so the purge needs --force.
func (p *Places) addLeftTimelines(left ops.LeftTimelines, subjects []purge.Subject, hasBackup bool) {
	for _, l := range left.Timelines {
		where := "former location " + l.Location.Location
		if l.AtPresentLocation {
			where = "earlier timeline " + l.Timeline
		}
		flags := []string{"--from", l.Location.Location}
		if l.Location.Endpoint != "" {
			flags = append(flags, "--s3-endpoint", l.Location.Endpoint)
		}
		if l.Timeline != "" {
			flags = append(flags, "--life", l.Timeline)
		}
		for _, s := range subjects {
			var next string
			switch {
			case !s.IsIdentified():
				next = lookForTenant(s, flags) + ", and --force"
			case l.AtPresentLocation && s.Tenant == 0:
				next = lookInEarlierTimeline(s, flags)
			default:
				next = fmt.Sprintf("`%s`", s.Purge(append(flags, "--force")...))
			}
			p.add(s.Name, "the backup's %s may still have the data, and nothing expires there: %s", where, next)
		}
	}
	if hasBackup && !left.HasListed {
		p.addGap("if the backup has earlier timelines, those may still have the data: see `flotilla backup lives`")
	}
	if hasBackup && !left.KnowsAllLocations {
		p.addGap(unknownPlaces)
	}
}

// purgeInPresentTimeline says how to purge s from the timeline that the cluster writes to.
func purgeInPresentTimeline(s purge.Subject) string {
	if !s.IsIdentified() {
		return "it is purged: " + lookForTenant(s, nil)
	}
	return fmt.Sprintf("`%s`", s.Purge())
}

// lookForTenant is the advice for a subject that is known only by its name. It gives no command
// that erases, because a purge by name may take another tenant's data. flags select the backup.
func lookForTenant(s purge.Subject, flags []string) string {
	look := slices.Concat(textutil.Command{"flotilla", "backup", "list", s.OwnName}, flags, []string{"-o", "json"})
	return fmt.Sprintf("the name may have been another tenant's too, so see by the times in `%s` whose each group is, "+
		"and purge only this tenant's, with its --tenant or --group", look)
}

// lookInEarlierTimeline is the advice for a subject that is known only by its group. A restored
// cluster gives out the ids of groups anew, so in an earlier timeline that id may be another
// tenant's. flags select that timeline.
func lookInEarlierTimeline(s purge.Subject, flags []string) string {
	look := slices.Concat(textutil.Command{"flotilla", "backup", "list", s.OwnName}, flags)
	advice := fmt.Sprintf("see `%s`; its groups have other ids", look)
	if s.Owner != 0 && s.Name == s.OwnName {
		advice += fmt.Sprintf(", so purge there with --tenant %016x, --identity and --force", s.Owner)
	}
	return advice
}

// addNamesakes adds a sentence for each keyspace that has had the name of a subject. An operator
// who erases a tenant deletes what is named here, so it says which ones are not that tenant's.
func (p *Places) addNamesakes(c connect.Connection, subjects []purge.Subject) {
	if len(p.namesakes) == 0 {
		return
	}
	owners := map[string]uint64{}
	for _, s := range subjects {
		owners[s.Name] = s.Owner
	}
	var names []string
	for _, k := range p.namesakes {
		names = append(names, k.Name)
	}
	var present map[string]declared.Actual
	if state, err := declared.Read(c.BaseCtx, connect.PerRequest{Connection: c}, names...); err == nil {
		present = state.Keyspaces
	}
	setAside := c.SetAsideAmong(names)

	for _, k := range p.namesakes {
		owner, tenant := owners[k.Former], present[k.Name].Tenant
		_, isSetAside := setAside[k.Name]
		switch {
		case setAside != nil && !isSetAside:
			p.add(k.Former, "keyspace %s still has earlier data of %s if it was resumed from that: "+
				"it is live, and a tenant of its own", k.Name, k.Former)
		case owner != 0 && tenant != 0 && owner != tenant:
			p.add(k.Former, "keyspace %s has had the name %s too, but is another tenant's", k.Name, k.Former)
		default:
			p.add(k.Former, "keyspace %s still has earlier data of %s", k.Name, k.Former)
		}
	}
}

// find asks all nodes for the folders, files and replaced keyspaces that q selects.
func find(c connect.Connection, q ops.AsideQuery) *Places {
	p := &Places{byName: map[string][]string{}}
	for names := range slices.Chunk(q.Keyspaces, maxNamesPerQuery) {
		q.Keyspaces = names
		found, err := kept.AskAll(c.BaseCtx, nodesOf(c), q)
		if err != nil {
			p.addGap("the nodes could not be asked what they have set aside: %s", reasonOf(err))
			break
		}
		p.addSurvey(&found, names)
	}
	return p
}

// maxNamesPerQuery keeps a request with the longest names below ops.MaxRequestBytes.
const maxNamesPerQuery = 2000

// addSurvey adds the answer to a query for names.
func (p *Places) addSurvey(found *kept.Survey, names []string) {
	for _, item := range found.Items {
		if item.Problem != "" {
			p.addGap("%s of node %d may still have the data: %s", item.Path, item.Node, item.Problem)
		}
		for _, g := range item.Groups {
			name := g.Keyspace
			p.add(name, "node %d still has data of %s in %s: see `flotilla aside list`", item.Node, name, item.Path)
		}
	}
	for _, r := range found.Replaced {
		if !slices.Contains(names, r.Name) {
			p.namesakes = append(p.namesakes, r)
		}
	}
	for _, u := range found.Unasked {
		p.addGap("node %d could not be asked, and may still have the data: %s", u.Node, reasonOf(u.Err))
	}
}

func (p *Places) add(name, format string, args ...any) {
	if text := fmt.Sprintf(format, args...); !slices.Contains(p.byName[name], text) {
		p.byName[name] = append(p.byName[name], text)
	}
}

func (p *Places) addGap(format string, args ...any) {
	if text := fmt.Sprintf(format, args...); !slices.Contains(p.gaps, text) {
		p.gaps = append(p.gaps, text)
	}
}
