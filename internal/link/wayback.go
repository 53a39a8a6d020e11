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

// A standby is a keyspace that follows a source at another site, the primary. In a failover the
// standby switches: it takes over, and fences the old primary by raising the alarm CORRUPT there.
// Each try at a switch is an attempt, whose id the alarm carries.
//
// To fail back, the operator first makes the old primary a standby of the keyspace that has taken
// over, which this file implements. So here "the keyspace" is the fenced old primary, and "the
// source" is the former standby. The keyspace keeps its name, trust and settings. Its old content
// is set aside under another name, and a new copy of the source takes its place.
//
// info is what the source says of itself. Its Tenant is an id that stays the same across restores.
// Until its own link is ended, it also reports the Attempt with which it switched, and the last
// revision (Final) and Auth revision that it had copied by then.
//
// No cycle of links can form this way. The new source must serve linearizable reads to a link, so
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

	// FollowInPlace, below, replaces the keyspace by an empty follower. Just before that it calls
	// confirm, which repeats the check. Afterwards it calls expires, to ask whether the old content
	// may be deleted automatically.
	confirm := func(ctx context.Context) error {
		if _, err := m.checkTakenOver(ctx, name, id, info, o); err != nil {
			return err
		}
		// Give the keyspace a new, random tenant id, which must not be 0. The other site may still
		// have its link, which keeps the old tenant fenced, and follows that tenant across
		// restores. With the old id it would take the new copy for such a restore, and fence it
		// again after the next switch.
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
	// The source has raised a fence if the fence has the id of the source's current attempt. If the
	// source's link has ended, the id still shows it, because its upper half is derived from the
	// tenant id of the keyspace that made the attempt (fenceTag).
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
// successor, the keyspace that has taken over, lacks. Only a successor whose link has not ended
// knows the last revision that it took.
func (m *Manager) nothingLeftBehind(ctx context.Context, id flotilla.GroupID, successor linkwire.Identity) bool {
	head, err := m.node.ReadHead(ctx, id)
	if err != nil ||
		// The successor must have raised the fence, and must have the keyspace's latest users and
		// roles. An Auth revision of 1, like 0, means that there has been no change of those.
		!slices.Contains(fencesOf(head), successor.Attempt) ||
		head.Auth.Revision > max(successor.AuthRevision, 1) {
		return false
	}
	// The keyspace's revision is lower than the last one that was copied from it, as after a
	// restore. Its last revisions may then differ from the copied ones.
	if head.Revision < successor.Final {
		return false
	}
	written, err := writtenAfter(ctx, keysOfGroup(m.host.Group(id)), successor.Final, head.Revision, head.Compacted)
	return err == nil && !written
}

// writtenAfter reports whether a fenced keyspace or etcd, which read reads, has writes after the
// revision final. revision and compacted are its current and compact revisions. Usually a higher
// revision proves a write. But a restore raises the revision by at least minBump without any write,
// and compacts at the new revision. In that case the keys' mod revisions decide.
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
