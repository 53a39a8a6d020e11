package link

import (
	"context"
	"errors"
	"maps"
	"reflect"
	"slices"

	"google.golang.org/protobuf/proto"

	"flotilla"
	"flotilla/internal/admin/revisions"
	"flotilla/internal/format/linkwire"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/format/stage"
	"flotilla/internal/util/syncutil"
	"flotilla/server/link/source"
)

// A keyspace that follows a source is a copy of that source, and a runner at its leader does the
// following. When the copy no longer matches the source, a new copy is made in a new group, which
// takes over the keyspace's name. The old group is suspended, and the catalog keeps its name as
// FormerName. This file decides what becomes of such a replaced copy.
//
// If the source was recovered or restored, the old copy may be the only place that has some
// acknowledged writes. So the new copy's runner compares the two:
//
//   - If the new copy has all writes of the old one, the runner "retires" the old one, with a
//     command in the old one's log. A retired copy is deleted automatically when it expires.
//   - Otherwise the old copy stays. The status lists it, and only an operator deletes it.
//
// A copy is kept until it is retired, so a crash at any moment loses nothing. The same comparison
// is made for the fenced keyspace that a copy has replaced on the way back (wayback.go).

// authBump is what a recovery adds to a keyspace's Auth revision, the count of changes to its users
// and roles.
const authBump = 1_000_000

// errStillEmpty puts off the judging of replaced copies. An empty copy shows no sign of a restore,
// so it would pass for one that has all their writes.
var errStillEmpty = errors.New("the present copy is still empty")

// replacedCopy is an earlier copy of the runner's keyspace, with the link and the revision at which
// it stopped.
type replacedCopy struct {
	id       flotilla.GroupID
	link     linkwire.Link
	revision int64
}

// discardReplaced retires and deletes replaced copies, so that they do not pile up. It tries every
// discardInterval until one try has no error. It also retires copies once before the first wait,
// because the status lists a copy as long as it is not retired.
func (r *runner) discardReplaced(ctx context.Context) {
	kept := map[flotilla.GroupID]bool{}
	_ = r.retireReplaced(ctx, kept) // after an error, the loop below tries again
	for syncutil.Sleep(ctx, discardInterval) == nil {
		if errors.Join(r.retireReplaced(ctx, kept), r.discardSurplus(ctx)) == nil {
			return
		}
	}
}

// predecessors returns the keyspaces that had the runner's name, are to expire, and whose link can
// be read, oldest first. The error joins the failures to read the others. It leaves out a deleted
// keyspace that awaits the backup.
func (r *runner) predecessors(ctx context.Context) (list []replacedCopy, failed error) {
	name := r.name()
	for g := range r.m.host.View().Live() {
		if g.FormerName != name || g.Stage() != stage.Replaced {
			continue
		}
		reading, cancel := context.WithTimeout(ctx, tryTimeout)
		l, revision, err := r.m.node.ReadLink(reading, g.ID)
		cancel()
		failed = errors.Join(failed, err)
		if err == nil {
			list = append(list, replacedCopy{g.ID, l, revision})
		}
	}
	return list, failed
}

// replacedCopies returns the predecessors that were copies.
//
// A restore replaces a keyspace in the same way, but such a keyspace may have writes of its own,
// and is left out. A replaced copy is recognized by its link, which still follows the source and
// names the new copy as its Successor.
func (r *runner) replacedCopies(ctx context.Context) ([]replacedCopy, error) {
	list, failed := r.predecessors(ctx)
	isNoCopy := func(old replacedCopy) bool { return !old.link.Follows() || old.link.Successor == 0 }
	return slices.DeleteFunc(list, isNoCopy), failed
}

// retireReplaced retires each replaced copy whose writes are all in the present copy. It adds the
// others to kept, and does not compare those again. It skips a copy in the state Copying, which is
// still empty.
func (r *runner) retireReplaced(ctx context.Context, kept map[flotilla.GroupID]bool) error {
	if r.link().State == linkwire.Copying {
		return errStillEmpty
	}
	copies, failed := r.replacedCopies(ctx)
	for _, old := range copies {
		if old.link.State == linkwire.Copying || kept[old.id] || r.m.node.Lifecycle().Retired(ctx, old.id) {
			continue
		}
		lacks, err := r.mayLackWritesOf(ctx, old)
		if lacks {
			kept[old.id] = true
			r.log.Warn("a replaced copy may have writes that the source has lost, and stays until it is deleted",
				"old_group", old.id, "old_revision", old.revision)
		} else if err == nil {
			proposing, cancel := context.WithTimeout(ctx, tryTimeout)
			_, err = r.m.host.Group(old.id).Propose(proposing, mvccwire.Retire(true))
			cancel()
		}
		failed = errors.Join(failed, err)
	}
	return failed
}

// mayLackWritesOf reports whether the present copy may lack writes that old has. That is so in
// three cases:
//   - old has diverged, so it is known to differ from its source.
//   - The keys of the two contradict each other.
//   - The source was recovered or restored since, and the present copy does not prove that the
//     source has kept all of old.
func (r *runner) mayLackWritesOf(ctx context.Context, old replacedCopy) (bool, error) {
	if old.link.State == linkwire.Diverged {
		return true, nil
	}
	l, now := r.link(), r.machine.Summary()
	// There are three signs that the source was recovered or restored: its revision has jumped
	// (Skipped), a leader of the old copy has recorded that in its link (Restored), or the source's
	// cluster id has changed. A jump compacts the history at the new revision, so it shows in
	// now.Compacted.
	sameHistory := !revisions.Skipped(old.revision, now.Compacted) &&
		leaderStateOf(old.link).Restored == "" && old.link.ClusterID == l.ClusterID
	if !sameHistory {
		if lacks, err := r.mayLackUsersOf(ctx, old); lacks || err != nil {
			return lacks, err
		}
	}
	present := keysAt{r.rangeOfCopy, now.Revision, now.Compacted}
	return present.mayLackKeysOf(ctx, keysOfGroup(r.m.host.Group(old.id)), old.revision, sameHistory)
}

// keysAt reads the keys of a copy, which has the revisions from compacted to revision.
type keysAt struct {
	read                keyReader
	revision, compacted int64
}

// mayLackKeysOf reports whether the present copy may lack writes of an old keyspace, which has
// stopped at oldRevision. sameHistory says that nothing shows a restore or recovery of the source.
func (present keysAt) mayLackKeysOf(
	ctx context.Context,
	oldKeys keyReader,
	oldRevision int64,
	sameHistory bool,
) (bool, error) {
	// Compare the keys of the two copies. traceLineage checks whether the present copy's keys can
	// descend from those of old, and collects its evidence in descent. checkValue compares the
	// value of the newest key that both share. Either fails with a problem of the kind Restored if
	// the histories contradict each other.
	//
	// Read the present copy at the earliest revision that it still has, from oldRevision on. A
	// recovery compacts at the state that it has kept, so at that revision no later write hides a
	// loss. For example, if old stopped at 100, and the present copy is compacted at 5,000 and has
	// reached 5,020, it is read at 5,000.
	readAt := min(max(present.compacted, oldRevision), present.revision)
	descent := lineage{copyRevision: oldRevision, compacted: present.compacted}
	err := traceLineage(ctx, oldKeys, present.read, &descent, readAt)
	if err == nil && descent.newestUnchanged != nil {
		err = checkValue(ctx, oldKeys, present.read, descent.newestUnchanged)
	}
	if err == nil {
		// Nothing contradicts the old copy, but a source with another history may still have lost
		// its newest writes. hasLastWrite says whether the keys prove that the last has survived.
		return !sameHistory && !descent.hasLastWrite(), nil
	} else if problemFromError(err).Kind == Restored {
		return true, nil
	}
	return false, err
}

// mayLackUsersOf reports whether the source may have lost a change of users or roles that old has.
//
// The Auth revisions cannot tell, because the changes since the loss count as much as the lost
// ones. So any difference counts, unless old has never had a change.
func (r *runner) mayLackUsersOf(ctx context.Context, old replacedCopy) (bool, error) {
	// The remainder leaves out the jumps that recoveries have added. 1, like 0, means no change.
	if old.link.AuthRevision%authBump <= 1 {
		return false, nil
	}
	before, err := readUsers(ctx, r.m.host.Group(old.id))
	if err != nil {
		return false, err
	}
	now, err := readUsers(ctx, r.group)
	if err != nil {
		return false, err
	}
	return !reflect.DeepEqual(before, now), nil
}

// copiedUsers is all that a copy has of its source's users and roles.
type copiedUsers struct {
	access source.Access
	// credentials has an entry for each user, and one for the empty name, which says whether Auth
	// is on.
	credentials map[string]mvccwire.Credentials
}

func readUsers(ctx context.Context, g *flotilla.Group) (copiedUsers, error) {
	access, err := readAccess(ctx, func(ctx context.Context, query []byte, into proto.Message) error {
		answer, err := queryGroup(ctx, g, query)
		if err != nil {
			return err
		}
		return proto.Unmarshal(answer, into)
	})
	if err != nil {
		return copiedUsers{}, err
	}

	users := copiedUsers{access, map[string]mvccwire.Credentials{}}
	for _, name := range slices.AppendSeq([]string{""}, maps.Keys(access.Users)) {
		answer, err := queryGroup(ctx, g, mvccwire.AskCredentials(name))
		if err != nil {
			return copiedUsers{}, err
		}
		credentials, err := mvccwire.ReadCredentials(answer)
		if err != nil {
			return copiedUsers{}, err
		}
		credentials.Revision = 0 // Each copy counts for itself.
		users.credentials[name] = credentials
	}
	return users, nil
}

// discardSurplus deletes the replaced copies that are empty, and all retired ones except the oldest
// and the newest. Those two are kept until they expire, because the comparison of keys (lineage.go)
// can miss a restore of the source. So is any other whose writes the present copy may lack: it was
// retired by comparison with an earlier copy, and the source may have lost writes since.
func (r *runner) discardSurplus(ctx context.Context) error {
	var surplus []flotilla.GroupID
	var retired []replacedCopy
	copies, failed := r.replacedCopies(ctx)
	for _, old := range copies {
		if old.link.State == linkwire.Copying {
			surplus = append(surplus, old.id)
		} else if r.m.node.Lifecycle().Retired(ctx, old.id) {
			retired = append(retired, old)
		}
	}

	// An empty copy would pass for one that has all their writes.
	if len(retired) > 2 && r.link().State != linkwire.Copying {
		for _, old := range retired[1 : len(retired)-1] {
			lacks, err := r.mayLackWritesOf(ctx, old)
			if !lacks && err == nil {
				surplus = append(surplus, old.id)
			}
			failed = errors.Join(failed, err)
		}
	}

	ctx, cancel := context.WithTimeout(ctx, discardInterval)
	defer cancel()
	for _, id := range surplus {
		failed = errors.Join(failed, r.m.node.Lifecycle().Discard(ctx, id))
	}
	return failed
}
