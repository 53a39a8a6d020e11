package link

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"flotilla"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/revisions"
	"flotilla/internal/format/linkwire"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/format/state"
	"flotilla/internal/inside"
	"flotilla/server/link/source"
)

// A standby is a keyspace that follows a source at another site, the primary. In a failover the
// standby switches: it takes over, and fences the old primary by raising the alarm CORRUPT there,
// which stops its writes. Each try at a switch is an attempt, whose id the alarm carries.
//
// To fail back, the operator first makes the old primary a standby of the keyspace that has taken
// over. This file implements that. So here "the keyspace" is the fenced old primary, and "the
// source" is the former standby. The keyspace keeps its name, its trusted CAs and its settings. Its
// old content is set aside under another name, and a new copy of the source takes its place.
//
// info is the source's description of itself. info.Tenant is an id of the source that stays the
// same across restores. The source keeps the record of its former link until an operator ends that
// link. As long as it does, info also has the Attempt with which it switched, and the last revision
// (Final) and Auth revision that it had copied by then.
//
// No cycle of links can form this way. The source must serve linearizable reads to the new link,
// which a follower does not. And the source must not be fenced, so it cannot be turning into a
// follower itself.

// turnAround makes the fenced keyspace id follow the source s, which must be the keyspace that has
// fenced it. With o.Anew, s may be any source that is not known to be another tenant.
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
		_, err := m.checkTakenOver(ctx, name, id, info, o)
		return err
	}
	// The old content must not expire before it is compared with the first copy (retireFenced).
	expires := func(context.Context) bool { return false }
	// A link keeps the encoded state of its leader in s.Options. Set the initial state.
	s.Options = m.initialLeaderState(ctx, s, info)
	// Unless the operator names a quota, take the larger of the keyspace's and the source's.
	quota := cmp.Or(o.Quota, max(cmp.Or(head.Quota, mvccwire.DefaultQuota), info.Quota))
	l := linkwire.Link{Source: s, ClusterID: info.ClusterID}
	empty, err := m.node.FollowInPlace(ctx, id, quota, l, m.provenanceOf(ctx, name, info.Identity), confirm, expires)
	if err != nil {
		return none, err
	}
	m.log.Info("a fenced keyspace begins to follow the one that has taken over",
		"keyspace", name, "source", s.Endpoints)

	// The way back gives the keyspace a new tenant id, so the old one must not be awaited.
	imported, err := m.awaitReplacement(ctx, name, ops.Seen{}, id, empty.Group, "")
	if err != nil {
		return imported, err
	}
	keptForText := "until you delete it, because it may have writes that the source lacks"
	if !o.Anew && m.nothingLeftBehind(ctx, id, info) {
		if retired, err := m.retireFenced(ctx, id, imported.Group); err != nil {
			keptForText = fmt.Sprintf("until you delete it, because its comparison with the copy has failed: %v", err)
		} else if retired {
			keptForText = "for a day, because the source has all its writes"
		}
	}
	imported.Notes = append(imported.Notes, m.keptNotes(id, keptForText)...)
	return imported, nil
}

// retireFenced lets the fenced keyspace old expire, if copied, the first copy of the source, has
// its writes. The source has copied them all, but only its keys show whether a restore or a
// recovery has lost some since. Unless this succeeds, old stays, and status reports it.
func (m *Manager) retireFenced(ctx context.Context, old, copied flotilla.GroupID) (retired bool, _ error) {
	if l, _, err := m.node.ReadLink(ctx, copied); err != nil {
		return false, err
	} else if l.State == linkwire.Copying {
		return false, errStillEmpty
	}
	was, err := m.node.ReadHead(ctx, old)
	if err != nil {
		return false, err
	}
	now, err := m.node.ReadHead(ctx, copied)
	if err != nil {
		return false, err
	}

	present := keysAt{keysOfGroup(m.host.Group(copied)), now.Revision, now.Compacted}
	sameHistory := !revisions.Skipped(was.Revision, now.Compacted)
	lacks, err := present.mayLackKeysOf(ctx, keysOfGroup(m.host.Group(old)), was.Revision, sameHistory)
	if err != nil {
		return false, err
	} else if lacks {
		return false, inside.Admin(m.host).KeepKeyspace(ctx, old)
	}
	return m.node.Lifecycle().Retire(ctx, old), nil
}

// keptNotes returns the note that says for how long the replaced keyspace old stays. There is none
// if old is gone, or keptForText is empty.
func (m *Manager) keptNotes(old flotilla.GroupID, keptForText string) []string {
	oldName := m.host.View().NameOf(old)
	if oldName == "" || keptForText == "" {
		return nil
	}
	return []string{fmt.Sprintf("its earlier content is kept, suspended, as the keyspace %s, %s", oldName, keptForText)}
}

// checkTakenOver fails unless the source that info describes has taken over from keyspace id. It
// returns the keyspace's head, which holds its revision, quota and alarms.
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
	// raisedBySource reports whether the source has raised the fence with the given attempt id. The
	// source knows its attempt only until its link has ended. After that the upper half of the id
	// still shows it, because that half is derived from the tenant id of the keyspace that made the
	// attempt (fenceTag).
	raisedBySource := func(attempt uint64) bool {
		return info.Tenant != 0 && (attempt == info.Attempt || attempt>>32 == fenceTag(info.Tenant))
	}
	switch fences := fencesOf(head); {
	case len(fences) == 0:
		return refuse(
			" has data of its own, so follow under another name, or free this one with `flotilla keyspace set-aside " +
				name + "`; after a failover, wait until the other site has fenced it",
		)
	case info.Fenced:
		return refuse(" is fenced, and so is this source: name the keyspace that takes the writes")
	case slices.ContainsFunc(fences, raisedBySource):
		return head, nil
	case !o.Anew:
		return refuse(" is fenced, but this source cannot show that it has taken over from it: check the URLs, and if they are right, add --anew")
	}
	return head, m.checkSameTenant(id, 0, info.Identity)
}

// fencesOf returns the ids of the attempts that have fenced a keyspace. An alarm carries that id in
// its field Member.
func fencesOf(h state.Head) (attempts []uint64) {
	for _, a := range h.Alarms {
		if a.IsFence() {
			attempts = append(attempts, a.Member)
		}
	}
	return attempts
}

// nothingLeftBehind reports whether the successor, the keyspace that has taken over, is known to
// have every write of the fenced keyspace id. A successor whose link has ended no longer knows what
// it has copied, so the result is false then. What the successor has lost since, by a
// restore or a recovery, counts as copied here.
func (m *Manager) nothingLeftBehind(ctx context.Context, id flotilla.GroupID, successor source.Info) bool {
	head, err := m.node.ReadHead(ctx, id)
	if err != nil {
		return false
	}
	raisedTheFence := slices.Contains(fencesOf(head), successor.Attempt)
	// Any other revision means a write or a restore. A restore hides what came before it: a
	// deletion leaves no key behind, and the Auth revision may have gone back.
	sameKeys := head.Revision == successor.Final
	// An Auth revision of 1, like 0, means that users and roles have never changed.
	sameUsers := max(head.Auth.Revision, 1) == max(successor.AuthRevision, 1)
	// Turning Auth on does not raise the Auth revision.
	sameAuth := head.Auth.Enabled == successor.TookOverWithAuth
	return raisedTheFence && sameKeys && sameUsers && sameAuth
}

// awaitReplacement waits until the group empty, which has taken over the keyspace's name from the
// group old, has made its first copy of the source. keptForText says for how long
// old stays, as for keptNotes. seen is as for awaitCopy.
func (m *Manager) awaitReplacement(
	ctx context.Context,
	name string,
	seen ops.Seen,
	old, empty flotilla.GroupID,
	keptForText string,
) (imported flotilla.Imported, err error) {
	view := m.host.View()
	notes := m.keptNotes(old, keptForText)
	// A suspended keyspace copies nothing, so do not wait for it. Ask the group that has the name,
	// because empty is suspended too once its copy has replaced it.
	if owner, _ := view.Keyspace(name); view.PausesLink(owner) {
		return flotilla.Imported{
			Group: owner,
			Notes: append(notes, "the keyspace is suspended: see `flotilla keyspace resume`"),
		}, nil
	}

	imported, err = m.awaitCopy(ctx, name, seen, empty)
	if err != nil {
		return imported, unfinishedCopy(name, err)
	}
	imported.Notes = append(imported.Notes, notes...)
	return imported, nil
}
