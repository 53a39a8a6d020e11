package link

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"flotilla"
	"flotilla/internal/link/linkwire"
	"flotilla/internal/link/source"
	"flotilla/mvcc/mvccwire"
	"flotilla/mvcc/state"
)

// After a failover, the old primary has data of its own, and is fenced: the keyspace that has taken
// over has raised the alarm CORRUPT there. To fail back, the operator first makes the old primary a
// standby of that keyspace, which this file implements. The old primary keeps its name, trust and
// settings, and its old content is set aside.
//
// No cycle of links can form that way. The new source must serve linearizable reads to a link, so
// it is no follower. And it must not be fenced, so it cannot be turning into a follower itself.

// turnAround makes the fenced keyspace id follow the keyspace that has fenced it. With Options.Anew
// it does not matter who has raised the fence.
func (m *Manager) turnAround(
	ctx context.Context,
	name string,
	id flotilla.GroupID,
	s linkwire.Source,
	info source.Info,
	o Options,
) (none flotilla.Imported, _ error) {
	head, err := m.checkTakenOver(ctx, name, id, info, o)
	if err != nil {
		return none, err
	}

	// FollowInPlace, below, replaces the keyspace by an empty follower. It calls confirm to repeat
	// the check, and expires to ask whether the old content may be deleted automatically.
	confirm := func(ctx context.Context) error {
		if _, err := m.checkTakenOver(ctx, name, id, info, o); err != nil {
			return err
		}
		// Give the old content a random tenant id, which must not be 0. The other site's link,
		// which has fenced the old content, may outlive this step. If it took this keyspace for its
		// source's successor, it would fence it again after the next switch.
		return m.host.Admin().SetTenant(ctx, id, rand.Uint64()|1)
	}
	// The old content expires automatically only if the new source has all its writes.
	kept := "until you delete it, because it may have writes that the source lacks"
	expires := func(ctx context.Context) bool {
		if !m.nothingLeftBehind(ctx, id, info.Identity) {
			return false
		}
		kept = "for a day; it has no write that the source lacks"
		return true
	}
	s.Options = m.firstState(ctx, s, info)
	// Unless the operator names a quota, take the larger of the keyspace's and the source's.
	quota := cmp.Or(o.Quota, max(cmp.Or(head.Quota, mvccwire.DefaultQuota), info.Quota))
	empty, err := m.node.FollowInPlace(
		ctx, id, quota, linkwire.Link{Source: s, ClusterID: info.ClusterID}, confirm, expires,
	)
	if err != nil {
		return none, err
	}
	m.log.Info("a fenced keyspace begins to follow the one that has taken over",
		"keyspace", name, "source", s.Endpoints)
	return m.awaitReplacement(ctx, name, id, empty.Group, kept)
}

// checkTakenOver fails unless the source that info describes has taken over from keyspace id. It
// returns the keyspace's head.
func (m *Manager) checkTakenOver(
	ctx context.Context,
	name string,
	id flotilla.GroupID,
	info source.Info,
	o Options,
) (state.Head, error) {
	head, err := m.node.ReadHead(ctx, id)
	if err != nil {
		return head, err
	}

	refuse := func(detail string) (state.Head, error) {
		return head, &flotilla.Error{
			Code:   flotilla.CodeConflict,
			Group:  id,
			Cause:  flotilla.ErrKeyspaceExists,
			Detail: name + detail,
		}
	}
	// A fence is the source's if it has the id of the source's current attempt, or if the upper
	// half of its id carries the tag of the source's tenant.
	raisedBySource := func(attempt uint64) bool {
		return info.Tenant != 0 && (attempt == info.Attempt || attempt>>32 == fenceTag(info.Tenant))
	}
	switch fences := fencesOf(head); {
	case len(fences) == 0:
		return refuse(
			" has data of its own, so follow under another name, or delete it first, as you can if `flotilla apply` has only just " +
				"made it; after a failover, wait until the other site has fenced it",
		)
	case info.Fenced:
		return refuse(" is fenced, and so is this source: name the keyspace that takes the writes")
	case !o.Anew && !slices.ContainsFunc(fences, raisedBySource):
		return refuse(" is fenced, but this source cannot show that it has taken over from it: check the URLs, and if they are right, add --anew")
	}
	return head, nil
}

// fencesOf returns the attempts that have fenced a keyspace.
func fencesOf(h state.Head) (attempts []uint64) {
	for _, a := range h.Alarms {
		if a.IsFence() {
			attempts = append(attempts, a.Member)
		}
	}
	return attempts
}

// nothingLeftBehind reports whether the fenced keyspace id is known to have no write that its
// successor lacks. Only a successor whose link has not ended knows the last revision that it took.
func (m *Manager) nothingLeftBehind(ctx context.Context, id flotilla.GroupID, successor linkwire.Identity) bool {
	head, err := m.node.ReadHead(ctx, id)
	if err != nil ||
		// The successor must have raised the fence, and must have the keyspace's latest users. Auth
		// revisions 0 and 1 count as equal.
		!slices.Contains(fencesOf(head), successor.Attempt) ||
		head.Auth.Revision > max(successor.AuthRevision, 1) {
		return false
	}
	// The keyspace has gone back, so its last revisions may differ from those that were copied.
	if head.Revision < successor.Final {
		return false
	}
	written, err := writtenAfter(ctx, keysOfGroup(m.host.Group(id)), successor.Final, head.Revision, head.Compacted)
	return err == nil && !written
}

// writtenAfter reports whether a fenced source has writes after the revision final. revision and
// compacted are the source's. Usually a higher revision proves a write. But a restore raises the
// revision and compacts there without any write, and then the keys' mod revisions decide.
func writtenAfter(ctx context.Context, read keyReader, final, revision, compacted int64) (bool, error) {
	// Unless the numbers look like such a restore, the revision alone decides.
	if revision <= final || compacted != revision || revision-final < minBump {
		return revision > final, nil
	}
	// Read the keys in pages and filter them here. With a filter in the request, the source would
	// load all keys of the range, whatever the limit.
	page := &pb.RangeRequest{
		Key:      []byte{0},
		RangeEnd: []byte{0},
		Revision: revision,
		Limit:    lineagePage,
		KeysOnly: true,
	}
	for {
		r, err := read(ctx, page)
		if err != nil {
			return false, err
		}
		if slices.ContainsFunc(r.Kvs, func(kv *mvccpb.KeyValue) bool { return kv.ModRevision > final }) {
			return true, nil
		}
		if !r.More || len(r.Kvs) == 0 {
			return false, nil
		}
		page.Key = keyAfter(r.Kvs)
	}
}

// awaitReplacement waits for the first copy of the empty keyspace that has taken the name from old.
// kept says for how long old stays.
func (m *Manager) awaitReplacement(
	ctx context.Context,
	name string,
	old, empty flotilla.GroupID,
	kept string,
) (imported flotilla.Imported, err error) {
	view := m.host.View()
	var notes []string
	if oldName := view.NameOf(old); oldName != "" {
		notes = append(notes, fmt.Sprintf("its earlier content is kept, suspended, as the keyspace %s, %s",
			oldName, kept))
	}
	if view.PausesLink(empty) {
		return flotilla.Imported{
			Group: empty,
			Notes: append(notes, "the keyspace is suspended: see `flotilla keyspace resume`"),
		}, nil
	}

	imported, err = m.awaitCopy(ctx, name, empty)
	if err != nil {
		return imported, unfinishedCopy(name, err)
	}
	imported.Notes = append(imported.Notes, notes...)
	return imported, nil
}
