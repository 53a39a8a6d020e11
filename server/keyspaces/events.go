package keyspaces

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"sync"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/internal/admin/tenant/settings"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/format/stage"
	"flotilla/internal/util/phrase"
)

const (
	// eventsKept is the most events that a node keeps for one keyspace name.
	eventsKept = 16
	// deletedNamesKept is the most names of deleted keyspaces whose events are still kept. Such a
	// name may come back, as after a restore.
	deletedNamesKept = 256
	// eventsListed is the most events, of all names together, that Events returns for a
	// debug bundle.
	eventsListed = 40_000
)

// event is a protocol.KeyspaceEvent whose text can still change.
type event struct {
	protocol.KeyspaceEvent
	// keptAs is set if the event says that one keyspace has replaced another. The replaced keyspace
	// is kept for a while under another name, and keptAs is that name until the keyspace is
	// deleted.
	keptAs string
}

func newEvent(code, format string, args ...any) event {
	return event{
		UnixMS: time.Now().UnixMilli(),
		Code:   code,
		Text:   fmt.Sprintf(format, args...),
	}
}

// withFinalTexts returns the events in list with their final texts. If an event's replaced keyspace
// is still kept, its text gets a clause that says under which name.
func withFinalTexts(list []event) []protocol.KeyspaceEvent {
	if list == nil {
		return nil
	}
	result := make([]protocol.KeyspaceEvent, len(list))
	for i, e := range list {
		result[i] = e.KeyspaceEvent
		if e.keptAs != "" {
			result[i].Text += ", which is kept as " + e.keptAs
		}
	}
	return result
}

// events records what this node has seen happen to each keyspace, such as elections, compactions
// and changes of settings. These are events for operators, not the events of watches. They are kept
// by keyspace name, so that they survive a change of the keyspace's group.
//
// There are three sources:
//   - followCatalog compares each view of the catalog (now) with the previous one (was).
//   - recordElection notices that this node has become a leader.
//   - recordApplied compares a keyspace's summary before and after a batch of commands.
type events struct {
	mu sync.Mutex
	// byName has the events of each name, oldest first.
	byName map[string][]event
	// deletedNames are the latest names that were deleted, oldest first.
	deletedNames []string
}

// record adds an event that happens now.
func (e *events) record(name, code, format string, args ...any) {
	e.add(name, newEvent(code, format, args...))
}

// add appends an event to the list of a name. A compaction event replaces the previous one, because
// a client may compact so often that no other event would stay.
func (e *events) add(name string, added event) {
	e.mu.Lock()
	defer e.mu.Unlock()
	list := slices.DeleteFunc(e.byName[name], func(old event) bool {
		return added.Code == "compacted" && old.Code == added.Code
	})
	if e.byName == nil {
		e.byName = map[string][]event{}
	}
	// Drop the oldest events, so that there are at most eventsKept with the new one.
	e.byName[name] = append(slices.Delete(list, 0, max(len(list)+1-eventsKept, 0)), added)
}

func (e *events) of(name string) []protocol.KeyspaceEvent {
	e.mu.Lock()
	defer e.mu.Unlock()
	return withFinalTexts(e.byName[name])
}

// Events returns the latest events that this node has seen, by keyspace. If there are thousands of
// keyspaces, it returns fewer for each, to stay within eventsListed.
func (n *Node) Events() map[string][]protocol.KeyspaceEvent {
	n.events.mu.Lock()
	defer n.events.mu.Unlock()
	all := map[string][]protocol.KeyspaceEvent{}
	for name, list := range n.events.byName {
		// Each name gets an equal part of eventsListed, which it fills with its newest events.
		all[name] = withFinalTexts(list[max(len(list)-eventsListed/len(n.events.byName), 0):])
	}
	return all
}

// recordNameFreed records that no keyspace has this name any more. If there are then more than
// deletedNamesKept such names, it forgets the events of the oldest, unless the catalog now shows
// that name in use again.
func (e *events) recordNameFreed(name string, now *catalog.View) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.deletedNames = append(e.deletedNames, name)
	if len(e.deletedNames) > deletedNamesKept {
		if _, back := now.Keyspace(e.deletedNames[0]); !back {
			delete(e.byName, e.deletedNames[0])
		}
		e.deletedNames = slices.Delete(e.deletedNames, 0, 1)
	}
}

// forgetUnseen drops the events of names that came and went between two views of the catalog, for
// which recordNameFreed was never called. It does so only when there are many such names. It waits
// for that because a new keyspace's first event may be recorded before a view has the keyspace,
// whose name would then be dropped by mistake.
func (e *events) forgetUnseen(now *catalog.View) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if len(e.byName) > len(now.Names)+2*deletedNamesKept {
		maps.DeleteFunc(e.byName, func(name string, _ []event) bool {
			_, exists := now.Keyspace(name)
			return !exists && !slices.Contains(e.deletedNames, name)
		})
	}
}

// followCatalog records the changes of keyspaces in the catalog as events, and forgets the deleted
// keyspaces. It begins when the node is ready. Until then the node replays old changes, which would
// be recorded with the wrong time.
func (n *Node) followCatalog() {
	select {
	case <-n.host.Ready():
	case <-n.ctx.Done():
		return
	}

	was := n.host.View()
	for now := range n.host.Topology(n.ctx) {
		// A deleted group normally appears among the changes. But the catalog may have dropped its
		// entry already. That shows in Spent, a number above the ids of all dropped entries, which
		// has then risen.
		deleted := now.Spent != was.Spent
		for g := range now.ChangedSince(was) {
			n.events.recordGroupChange(g, was, now)
			if g.Deleted {
				deleted = true
				n.lifecycle.shared.deletedNames.Record(g.ID, was)
			}
		}
		if deleted {
			n.tenants.forgetDeleted(now)
			n.events.forgetUnseen(now)
		}
		was = now
	}
}

// recordGroupChange records how a group has changed from the view was to the view now. g is its
// entry in now.
func (e *events) recordGroupChange(g *catalog.Group, was, now *catalog.View) {
	old, _ := was.FindGroup(g.ID)
	// First look at the name that the group had. If no keyspace has that name any more, the group
	// was deleted or renamed.
	if _, taken := now.Keyspace(old.Name); old.Name != "" && !taken {
		if g.Name == "" || g.Stage() == stage.Deleting {
			e.record(old.Name, "deleted", "deleted, with its group %d", g.ID)
		} else {
			e.record(old.Name, "renamed", "its group %d is now keyspace %s", g.ID, g.Name)
		}
		e.recordNameFreed(old.Name, now)
		// The group was a replaced keyspace, which had been kept under old.Name.
		if old.Stage().HasLostName() {
			e.noLongerKept(old.Name)
		}
	}
	if g.Name == "" {
		return
	}

	// Then look at its present name. before is the group that had this name in the earlier view.
	switch before, existed := was.Keyspace(g.Name); {
	case existed && before != g.ID:
		replaced := newEvent("replaced",
			"replaced: the name now stands for group %d, and no longer for group %d", g.ID, before)
		kept, _ := now.FindGroup(before)
		replaced.keptAs = kept.Name
		e.add(g.Name, replaced)
	case !existed && old.Name != "":
		e.record(g.Name, "renamed", "group %d was given this name; it was keyspace %s", g.ID, old.Name)
	case !existed:
		e.record(g.Name, "created", "created as group %d", g.ID)
	default:
		e.recordAccessAndVoters(g, &old)
		if !g.Settings.Equal(old.Settings) {
			e.record(g.Name, "settings", "settings changed: %s", settings.Changes(was, now, g.ID))
		}
	}
}

// noLongerKept removes the mention of a replaced keyspace from its event, once that keyspace is
// gone. name is the name under which it was kept. The event is stored under the original name,
// which cannot always be derived from name, because a long one is shortened. So all events are
// searched.
func (e *events) noLongerKept(name string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, list := range e.byName {
		for i := range list {
			if list[i].keptAs == name {
				list[i].keptAs = ""
			}
		}
	}
}

// recordAccessAndVoters records how those of a keyspace that has kept its group differ from old.
func (e *events) recordAccessAndVoters(g, old *catalog.Group) {
	if !slices.Equal(g.Members.Voters, old.Members.Voters) {
		e.record(g.Name, "voters", "the voters are now on nodes %s, and were on %s",
			idList(g.Members.Voters), idList(old.Members.Voters))
	}
	if g.Access.Open != old.Access.Open {
		e.record(g.Name, "access", "%s to callers without a certificate", ifElse(g.Access.Open, "opened", "closed"))
	}
	if !reflect.DeepEqual(g.Access.Authorities, old.Access.Authorities) {
		e.record(g.Name, "access", "the trusted CAs have changed, and are now %d", len(g.Access.Authorities))
	}
}

// recordElection records an event if this node has become the leader of g, so each election is
// recorded by one node only. recorded has the term that was last recorded for each group. It
// prevents duplicates, because recordElection is called for every change of the replica, such as
// falling asleep.
func (n *Node) recordElection(g flotilla.GroupID, recorded map[flotilla.GroupID]flotilla.Term) {
	defer n.guard.Recover(g, "noting events", nil)
	if name, term := n.leadership(g); name == "" {
		delete(recorded, g)
	} else if recorded[g] != term {
		recorded[g] = term
		n.events.record(name, "leader", "node %d leads group %d, in term %d", n.host.NodeID(), g, term)
	}
}

// leadership returns the name and term of keyspace g if this node leads it, and otherwise no name.
func (n *Node) leadership(g flotilla.GroupID) (string, flotilla.Term) {
	if !n.hasHost.Load() {
		return "", 0
	}
	replica, found := n.host.Replica(g)
	if !found || replica.Leader != n.host.NodeID() {
		return "", 0
	}
	entry, _ := n.host.View().FindGroup(g)
	return entry.Name, replica.Term
}

// recordApplied records the changes of quota, compaction, alarm and Auth between the summaries was
// and now, from before and after a batch of commands. Only the leader records them, because another
// replica may apply the batch much later, and would give a wrong time.
func (n *Node) recordApplied(g flotilla.GroupID, was, now mvccwire.Summary) {
	if was.Quota == now.Quota &&
		was.NoSpace == now.NoSpace &&
		was.Compacted == now.Compacted &&
		was.AuthEnabled == now.AuthEnabled {
		return
	}

	name, _ := n.leadership(g)
	if name == "" {
		return
	}
	if was.Quota != now.Quota {
		n.events.record(name, "quota", "the quota is now %s, and was %s",
			phrase.Size(now.Quota), phrase.Size(was.Quota))
	}
	if was.Compacted != now.Compacted {
		n.events.record(name, "compacted", "history compacted up to revision %d", now.Compacted)
	}
	if was.NoSpace != now.NoSpace {
		n.events.record(name, "alarm", "alarm NOSPACE %s", ifElse(now.NoSpace, "raised", "cleared"))
	}
	if was.AuthEnabled != now.AuthEnabled {
		n.events.record(name, "auth", "Auth switched %s", ifElse(now.AuthEnabled, "on", "off"))
	}
}

// idList formats ids as "1, 2, 3".
func idList(ids []flotilla.NodeID) string {
	return strings.ReplaceAll(strings.Trim(fmt.Sprint(ids), "[]"), " ", ", ")
}

func ifElse(condition bool, a, b string) string {
	if condition {
		return a
	}
	return b
}
