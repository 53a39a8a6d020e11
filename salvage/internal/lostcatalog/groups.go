package lostcatalog

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/internal/admin/revisions"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// opsBelow bounds the first byte of a keyspace's commands, which is their mvccwire.Op. A command of
// kv begins with a msgpack array, and so with a higher byte.
const opsBelow = 0x20

// Keyspaces returns the groups whose logs have the commands of a keyspace, sorted.
func Keyspaces(log Log) (ids []wire.GroupID) {
	for _, g := range log.Groups() {
		if g.Group != wire.MetadataGroup && g.Err == nil && beginsLikeKeyspace(log, g) {
			ids = append(ids, g.Group)
		}
	}
	return ids
}

func beginsLikeKeyspace(log Log, g wire.GroupState) bool {
	isOther := func(c multiraft.Command) bool { return len(c.Data) == 0 || c.Data[0] == 0 || c.Data[0] >= opsBelow }
	for next := g.First; next <= g.Last; {
		commands, entries, err := commandsFrom(log, g, next)
		if err != nil || len(commands) > 0 {
			return err == nil && !slices.ContainsFunc(commands, isOther)
		}
		next += wire.Index(entries)
	}
	return false
}

// Blank returns a catalog that has only group 0. It is valid once WithEmptyKV has completed it.
func Blank() *catalog.View {
	view := founded([]wire.NodeID{1}, 1, usualReplication)
	view.Groups = view.Groups[:1]
	return view
}

// WithKeyspaces returns a copy of view that has the groups ids as keyspaces. Each is named
// group-ID, unless view has begun to import it under a name. It has no trust and no settings.
func WithKeyspaces(view *catalog.View, ids []wire.GroupID) *catalog.View {
	next := *view
	next.Groups = slices.DeleteFunc(slices.Clone(view.Groups), func(g catalog.Group) bool {
		return slices.Contains(ids, g.ID)
	})
	next.Imports = slices.DeleteFunc(slices.Clone(view.Imports), func(i catalog.Import) bool {
		return slices.Contains(ids, i.ID)
	})
	next.UsesKeyspaces = true
	for _, id := range ids {
		begun, _ := view.FindImport(id)
		g := catalog.Group{ID: id, Kind: catalog.KeyspaceKind, Name: cmp.Or(begun.Name, freeName(view, id))}
		next.Groups = append(next.Groups, placed(view, g))
	}
	slices.SortFunc(next.Groups, func(a, b catalog.Group) int { return cmp.Compare(a.ID, b.ID) })
	return &next
}

// freeName returns a name for the keyspace id that no other has.
func freeName(view *catalog.View, id wire.GroupID) string {
	name := fmt.Sprint("group-", id)
	for n := 2; ; n++ {
		if _, taken := view.NameOwner(name); !taken {
			return name
		}
		name = fmt.Sprintf("group-%d-%d", id, n)
	}
}

// placed gives g the voters of group 0. A group needs some, and a restore places each group anew.
func placed(view *catalog.View, g catalog.Group) catalog.Group {
	meta, _ := view.FindGroup(wire.MetadataGroup)
	g.Voters = meta.Voters
	return g.Founded()
}

// WithEmptyKV returns a copy of view in which all keys of kv go to one new group, whose id is the
// highest. A catalog is valid only if every key has a group.
//
// The lost cluster may have given out the ids that follow those of view, so the id is derived from
// the clock, as after a restore.
func WithEmptyKV(view *catalog.View) (_ *catalog.View, kv wire.GroupID) {
	next := *view
	next.Imports = nil
	now := time.Now()
	kv = revisions.Leap{At: now, Saved: now}.GroupID(max(view.Groups[len(view.Groups)-1].ID+1, view.Spent))
	next.Groups = append(slices.Clone(view.Groups), placed(view, catalog.Group{ID: kv}))
	for shard := range next.Routing.Shards {
		next.Routing.Shards[shard] = kv
	}
	return &next, kv
}

// Checked validates a catalog that was edited, and returns it with its index of names up to date.
func Checked(view *catalog.View) (*catalog.View, error) {
	var state bytes.Buffer
	if _, err := view.WriteState(&state); err != nil {
		return nil, err
	}
	return catalog.ReadState(view.Applied, &state)
}
