package aside

import (
	"fmt"
	"slices"
	"sync"

	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/internal/admin/ops"
	"flotilla/internal/replica/kept"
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
	switch {
	case err != nil:
		p.gaps = append(p.gaps, "the cluster has not said whether it has a backup, which would still have the data")
	case !backup.IsZero():
		for _, name := range names {
			p.add(name, "the backup keeps the data of %s until its retention ends, or until `flotilla backup purge %[1]s`", name)
		}
	}
	p.gaps = append(p.gaps, formerPlaces(c, !backup.IsZero())...)
	return p
}

// unknownPlaces is said of a backup whose former places are not all known.
const unknownPlaces = "if the backup has had other places before, those may still have the data"

// formerPlaces returns a sentence for each place that the backup has left. Nothing expires there.
func formerPlaces(c connect.Connection, hasBackup bool) (sentences []string) {
	ctx, cancel := c.OperationContext()
	defer cancel()
	// After an error, as from a node before 0.8, the list is empty and not complete.
	places, _ := ops.ShowBackupPlaces.Call(ctx, c, ops.None{})
	for _, former := range places.Former {
		purge := textutil.Command{"flotilla", "backup", "purge", "NAME", "--from", former.Place}
		if former.Endpoint != "" {
			purge = append(purge, "--s3-endpoint", former.Endpoint)
		}
		sentences = append(sentences,
			fmt.Sprintf("the backup's former place %s may still have the data: `%s`", former.Place, purge))
	}
	if hasBackup && !places.Complete {
		sentences = append(sentences, unknownPlaces)
	}
	return sentences
}

// AfterPurge finds the places of a keyspace whose groups were removed from the backup. c has no
// Client if the backup was read without its cluster.
func AfterPurge(c connect.Connection, name string, groups []wire.GroupID) []string {
	if c.Client == nil {
		unasked := "no node was asked, and one may have set data of " + name + " aside: see `flotilla aside list`"
		return []string{unasked, unknownPlaces}
	}
	p := find(c, ops.AsideQuery{Keyspaces: []string{name}, Groups: groups})
	return append(p.of(name), formerPlaces(c, true)...)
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
			p.add(r.Former, "keyspace %s still has earlier data of %s", r.Name, r.Former)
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
