package keyspaces

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"flotilla"
	"flotilla/internal/admin/carry"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/format/state"
	"flotilla/mvcc"
	"flotilla/mvcc/etcdfile"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/wire"
)

// Going back in time must not bring back a password or a right that was taken away. So a restore in
// place gives its successor the users, the roles and the Auth switch of the live keyspace, which
// this file calls its users (DESIGN.md#the-users-of-a-restored-keyspace):
//
//  1. planUsers reads them from a replica.
//  2. withLiveUsers puts them in the place of the saved ones.
//  3. inheritBeforeSwap gives up if they have changed by the time of the seal.

// usersTimeout is the time allowed for reading the users of a keyspace that has its quorum.
const usersTimeout = 15 * time.Second

// usersService asks a replica for its users, as a state that has nothing else. It needs no quorum.
// Versions before 0.11 lack it.
var usersService = peerrpc.NewService("keyspace.users", recordOf[usersRequest](), peerrpc.Bytes)

// liveUsers are the users of the keyspace that a restore replaces.
type liveUsers struct {
	auth state.Auth
	// entries is a state that has nothing but the users and roles. It may be nil if there are none.
	entries []byte
	// isUnknown says that no replica has answered. The fields above are zero then.
	isUnknown bool
	// isDeleted says that this is because the keyspace has lost its name.
	isDeleted bool
}

// usersRequest asks a replica for its users. WithTail includes the entries of its log that it has
// not applied (logtail.go).
type usersRequest struct {
	Group    flotilla.GroupID
	WithTail bool
}

// takesSavedUsers reports whether a restore replaces the users of a live keyspace. FullProvenance
// counts a recovery as another tenant. That is right here too, since a recovery takes a saved state
// only if it is newer than every surviving replica.
func takesSavedUsers(o flotilla.RestoreOptions) bool {
	return o.SavedUsers || o.FullProvenance().OtherTenant
}

// isLaterAuth reports whether a comes after b in the history of one keyspace. Switching Auth on is
// the only change that does not raise its revision.
func isLaterAuth(a, b state.Auth) bool {
	return a.Revision > b.Revision || (a.Revision == b.Revision && a.Enabled && !b.Enabled)
}

// planUsers returns the users that a restore keeps, or nil if it takes the saved ones.
func (lc *Lifecycle) planUsers(ctx context.Context, plan *restorePlan) (*liveUsers, error) {
	switch {
	case takesSavedUsers(plan.RestoreOptions):
		return nil, nil
	case !plan.hadQuorum:
		return lc.readSurvivingUsers(ctx, plan)
	case plan.live.Auth == state.Auth{}:
		return &liveUsers{}, nil
	}

	ctx, cancel := context.WithTimeout(ctx, usersTimeout)
	defer cancel()
	var failure error
	request := usersRequest{Group: plan.liveGroup}
	for answer := range usersService.Each(ctx, lc.host, lc.node.membersOf(plan.liveGroup), request) {
		users, err := parseUsers(answer.Reply, answer.Err)
		if err == nil && !isLaterAuth(plan.live.Auth, users.auth) {
			return users, nil
		}
		failure = cmp.Or(failure, err)
	}
	return nil, usersUnreadable(plan.name, cmp.Or(failure, errors.New("its replicas are behind")))
}

// usersOfDeleted is planUsers for a name that no keyspace has. An export that gives a tenant its
// name back may be older than that tenant's last users, which are unknown. For a state, the caller
// decides, because it knows whether that is the last one.
func (lc *Lifecycle) usersOfDeleted(plan *restorePlan) *liveUsers {
	last := lc.host.View().Reservation(plan.name).Lineage
	returns := last != 0 && last == plan.FullProvenance().Lineage
	if plan.State || !returns || takesSavedUsers(plan.RestoreOptions) {
		return nil
	}
	return &liveUsers{isUnknown: true, isDeleted: true}
}

// readSurvivingUsers returns the users of a keyspace without a quorum, as the replica with the
// newest log has them.
func (lc *Lifecycle) readSurvivingUsers(ctx context.Context, plan *restorePlan) (*liveUsers, error) {
	search := newSurvivorSearch(lc.host, plan.liveGroup)
	search.collectProgress(ctx, lc.node.membersOf(plan.liveGroup))
	var failure error
	for _, node := range search.best() {
		if search.progress[node].Index == 0 && search.logEnds[node].Index == 0 {
			continue // An empty replica knows nothing.
		}
		request := usersRequest{Group: plan.liveGroup, WithTail: true}
		users, err := parseUsers(usersService.Call(ctx, lc.host, node, request))
		if err == nil {
			return users, nil
		}
		failure = cmp.Or(failure, err)
	}

	hasNoUsers := plan.live != nil && plan.live.Auth == state.Auth{}
	switch {
	case failure == nil && (plan.live == nil || hasNoUsers):
		return &liveUsers{isUnknown: true}, nil
	case flotilla.CodeOf(failure) == wire.CodeUnreachable && hasNoUsers:
		// A node of version 0.10 lacks the service, but its head shows that there is nothing to
		// read.
		return &liveUsers{}, nil
	}
	return nil, usersUnreadable(plan.name, cmp.Or(failure, errors.New("its replicas have stopped answering")))
}

// parseUsers takes the result of a call of usersService.
func parseUsers(reply []byte, err error) (*liveUsers, error) {
	if err != nil {
		return nil, err
	}
	r, err := state.NewReader(bytes.NewReader(reply))
	if err != nil {
		return nil, err
	}
	return &liveUsers{auth: r.Head().Auth, entries: reply}, r.Visit(state.Visitor{})
}

func usersUnreadable(name string, cause error) error {
	return needsSavedUsers(fmt.Sprintf("the present users of keyspace %s cannot be read (%.200v)", name, cause),
		"try again when a replica is in service at a node of version 0.11 or later")
}

// needsSavedUsers returns the refusal of a restore that cannot keep the users. safeWay is what the
// operator can do in place of taking the saved ones.
func needsSavedUsers(why, safeWay string) error {
	return &wire.Error{Code: wire.CodeUnsafe, Detail: why + ": " + safeWay +
		", or add --saved-users, with which the saved passwords and rights work again"}
}

// withLiveUsers calls next with the state in r, in which the users are those that plan keeps.
func withLiveUsers(
	ctx context.Context,
	plan *restorePlan,
	r io.Reader,
	next func(io.Reader) (etcdfile.Summary, error),
) (summary etcdfile.Summary, _ error) {
	saved, r, err := carry.Peek(r)
	if err != nil {
		return summary, err
	}
	live := plan.users
	if live == nil || (saved.Auth == state.Auth{} && live.auth == state.Auth{}) {
		summary, err = next(r)
		summary.Notes = append(summary.Notes, plan.usersNotes(saved.Auth)...)
		return summary, err
	}
	if !live.isUnknown && !plan.hadQuorum && isLaterAuth(saved.Auth, live.auth) {
		return summary, needsSavedUsers(
			"keyspace "+plan.name+" has no quorum, and its surviving replicas seem to have older users than the saved state",
			"bring its quorum back, as with `flotilla cluster recover`")
	}

	replace := func(_ context.Context, w io.Writer) (etcdfile.Summary, error) {
		return etcdfile.Summary{}, live.replaceIn(w, r, plan.name)
	}
	_, err = piped(ctx, replace, func(r io.Reader) (err error) {
		summary, err = next(r)
		return err
	})
	summary.Notes = append(summary.Notes, plan.usersNotes(saved.Auth)...)
	return summary, err
}

// replaceIn copies a state of the keyspace name from r to w, with the users u.
func (u *liveUsers) replaceIn(w io.Writer, r io.Reader, name string) error {
	saved, err := state.NewReader(r)
	if err != nil {
		return err
	}
	head := saved.Head()
	head.Auth = u.auth
	out := state.NewWriter(w, head)
	if u.entries != nil {
		entries, err := state.NewReader(bytes.NewReader(u.entries))
		if err == nil {
			err = entries.Visit(state.Visitor{User: out.User, Role: out.Role})
		}
		if err != nil {
			return err
		}
	}

	rest := state.Visitor{Lease: out.Lease, Record: out.Record}
	if u.isUnknown {
		rest.User = func(state.User) error {
			if u.isDeleted {
				return needsSavedUsers(
					"the saved state has users, and it is not known which of them were still "+
						"valid when "+name+" lost its name",
					"check the users in a copy that you restore with --as NEW")
			}
			return needsSavedUsers(
				"the saved state has users, and no replica of keyspace "+name+" says which of them are still valid",
				"start a node that has a replica")
		}
	}
	saved.OnPart(out.Part)
	if err := saved.Visit(rest); err != nil {
		return err
	}
	return out.Close()
}

// usersNotes tells the operator which users the result of a restore has, unless that is obvious.
func (plan *restorePlan) usersNotes(saved state.Auth) []string {
	switch live := plan.users; {
	case live == nil && plan.live != nil && plan.live.Auth != state.Auth{}:
		return []string{"users, roles and Auth are now as saved, and no longer as in the keyspace that was replaced"}
	case live == nil, live.isDeleted:
		return nil
	case live.isUnknown:
		return []string{"no replica of the replaced keyspace has said whether it had users; the restored one has none, and Auth is off"}
	case !plan.hadQuorum:
		return []string{"users, roles and Auth are those of a surviving replica, which may have missed changes: " +
			"repeat your latest changes of passwords, roles and Auth"}
	case live.auth.Revision != saved.Revision || live.auth.Enabled != saved.Enabled:
		return []string{"users, roles and Auth have changed since the saved state, and stay as they are now; --saved-users takes the saved ones"}
	}
	return nil
}

// missesUsersOf reports whether the keyspace old has users that the result of the restore should
// have, and lacks. head is the newest that is known of old, or nil.
func (plan *restorePlan) missesUsersOf(old flotilla.GroupID, head *state.Head) bool {
	switch {
	case old == 0 || takesSavedUsers(plan.RestoreOptions):
		return false
	case old != plan.liveGroup:
		// The Auth revisions of two groups cannot be compared.
		return plan.hasAuth || (head != nil && head.Auth != state.Auth{})
	case head == nil:
		return false
	case plan.sealed:
		return head.Auth != plan.users.auth
	}
	// A replica may not have applied all that the plan has seen.
	return isLaterAuth(head.Auth, plan.users.auth)
}

// serveUsers answers a call of usersService.
func (n *Node) serveUsers(ctx context.Context, _ flotilla.NodeID, q usersRequest) ([]byte, error) {
	machine, err := n.localMachine(ctx, q.Group)
	if err != nil {
		return nil, err
	}
	var write stateWriter = writeApplied
	// Applying the tail copies the whole replica, so do that only if it makes a difference.
	if q.WithTail && n.tailMayChangeUsers(q.Group, machine) {
		if err := n.tempFiles.converting.Acquire(ctx, 1); err != nil {
			return nil, err
		}
		defer n.tempFiles.converting.Release(1)
		write = n.writeWithTail
	}

	var reply bytes.Buffer
	whole := func(ctx context.Context, w io.Writer) (etcdfile.Summary, error) {
		return etcdfile.Summary{}, write(ctx, q.Group, machine, w)
	}
	if err := scanState(ctx, whole, func(r *state.Reader) error { return copyUsers(&reply, r) }); err != nil {
		return nil, &wire.Error{Code: wire.CodeStorage, Group: q.Group, Detail: err.Error()}
	}
	return reply.Bytes(), nil
}

// errEnough ends a scan that has found what it looks for.
var errEnough = errors.New("the rest is not needed")

// tailMayChangeUsers is false if the local log of group id is known to have no command of Auth that
// machine has yet to apply.
func (n *Node) tailMayChangeUsers(id flotilla.GroupID, machine *mvcc.Machine) bool {
	status, _ := n.host.Replica(id)
	applied, _ := machine.Latest()
	err := n.host.Group(id).ReadLogTail(max(applied, status.Applied), func(batch []flotilla.Command) error {
		for _, c := range batch {
			if len(c.Data) > 0 && mvccwire.Op(c.Data[0]) == mvccwire.OpAuth {
				return errEnough
			}
		}
		return nil
	})
	return err != nil
}

// copyUsers writes a state with only the users of r. They come first, so it reads little more.
func copyUsers(w io.Writer, r *state.Reader) error {
	out := state.NewWriter(w, state.Head{Revision: 1, Compacted: -1, Auth: r.Head().Auth})
	err := r.Visit(state.Visitor{
		User:   out.User,
		Role:   out.Role,
		Lease:  func(state.Lease) error { return errEnough },
		Record: func(state.Record) error { return errEnough },
	})
	if err != nil && err != errEnough {
		return err
	}
	return out.Close()
}
