package backup

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"flotilla/client/protocol"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/carry"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/state"
	"flotilla/server/backup"
)

// confirmReplace asks the user whether to replace the live keyspace x.name, the one in the running
// cluster, by a saved state. what describes that state. x.head is its header, which says whether
// etcd's Auth (users and passwords) was on, or is nil if that is unknown.
//
// The question comes with two kinds of warnings:
//   - Costs say what is lost, such as the live keyspace's data, which x.Content describes.
//   - Rights say who gains or loses access if the restore brings back the saved users and the
//     saved setting of Auth. x.Effects asks the cluster for the present setting, and
//     effectOfRestore compares that with the saved one.
//
// With --yes (x.yes) nothing is asked, and only the warnings about rights are printed.
func (x *restorer) confirmReplace(what string) error {
	effect := effectOfKeptUsers(x.head)
	if x.options.SavedUsers || x.otherTenant {
		effect = effectOfRestore(x.head)
	}
	if x.yes {
		x.sh.Warn(x.Effects(effect, x.name))
		return nil
	}

	content, costs := x.Content(x.name)
	for _, data := range content {
		costs = append(costs, "this replaces "+data)
	}
	loss := shell.Loss{
		Question: fmt.Sprintf("Replace keyspace %s by %s?", x.name, what),
		Costs:    costs,
	}
	loss.Rights = x.Effects(effect, x.name)
	// Renumber replaces very large revisions with smaller ones.
	if x.options.Renumber {
		loss.Costs = append(loss.Costs, "its revision may fall: restart all its clients, or their watches stay silent")
	}

	wasLeaderless := x.isLeaderless()
	if wasLeaderless {
		loss.Costs = append(
			loss.Costs,
			"it has no reachable leader: if its nodes run and are only cut off, stop them first, "+
				"or they acknowledge writes that the restored keyspace lacks",
			"without a quorum, a fence or a link that only its missing replicas had heard of is gone, "+
				"and another site may then take writes too",
		)
	}
	if err := x.sh.ConfirmLoss(x.BaseCtx, loss); err != nil {
		return err
	}
	// The question may have been open for long, and the answer covers only the costs that it named.
	if !wasLeaderless && x.isLeaderless() {
		return fmt.Errorf("nothing was restored, because keyspace %s has lost its leader since you were asked to "+
			"confirm: look at `flotilla status`, and repeat the command if you still want to", x.name)
	}
	return nil
}

// isLeaderless reports whether the cluster now sees no leader of the live keyspace.
func (x *restorer) isLeaderless() bool {
	return runningKeyspaces(x.Connection, x.name).Named(x.name).State == protocol.GroupLeaderless
}

// confirmNew is used if the restore replaces no keyspace, but creates one named x.targetName. It
// tells the user who will have access to the new keyspace, and asks for confirmation.
func (x *restorer) confirmNew() error {
	var rights []string
	if x.head != nil && x.head.Auth.Enabled {
		rights = append(rights, fmt.Sprintf(
			"the saved passwords open keyspace %s, also any that were changed or removed since",
			x.targetName,
		))
	}
	return x.sh.ConfirmRights(x.BaseCtx, "Restore it?", rights, x.yes)
}

// confirmAccess asks the user whether to restore the keyspace's saved policy, which is its access
// and its settings. That would let in the clients that had access at the time of the save. It
// returns an error if the user does not agree.
func (x *restorer) confirmAccess(policy backup.Terms) error {
	var who []string
	for _, der := range policy.Access.Authorities {
		who = append(who, fmt.Sprintf("the clients of the CA %.8x", der.Fingerprint()))
	}
	for _, issuer := range policy.Access.Issuers {
		who = append(who, "the clients with its certificates from cluster "+issuer.Cluster)
	}
	if policy.Access.Open {
		who = append(who, "callers without a certificate")
	}
	question := fmt.Sprintf("At %s, keyspace %s let in %s. Let them in again?",
		policy.Saved.Format(time.RFC3339), x.name, strings.Join(who, ", and "))
	if !x.yes && x.sh.Confirm(x.BaseCtx, question) != nil {
		return errors.New("it was not confirmed, as by --yes; use 'flotilla keyspace trust' or 'open'")
	}
	return nil
}

// effectOfKeptUsers is effectOfRestore for a restore that keeps the users. That changes access only
// if no replica knows them, and the saved state has none.
func effectOfKeptUsers(saved *state.Head) connect.Effect {
	return func(name string, current ops.AccessSummary) string {
		if current.AuthOn || current.AuthOff || (saved != nil && saved.Auth.Enabled) {
			return ""
		}
		return fmt.Sprintf("only if keyspace %s uses etcd's Auth, none of its replicas answers, and the saved state has no users: %s",
			name, accessWithoutAuth(current))
	}
}

// accessWithoutAuth says who has access to a keyspace while Auth is off.
func accessWithoutAuth(current ops.AccessSummary) string {
	if current.Open {
		return "the keyspace is open, so anyone may read and change all keys without a password"
	}
	return "clients that have only a password are locked out, and clients of a trusted CA or a proxy may do everything"
}

// effectOfRestore returns a function that describes how restoring a state with its saved users
// changes etcd's Auth in a keyspace. The function returns "" if nothing changes.
//
// Both in the saved state and in the live keyspace, Auth may be on, off or unknown. saved is the
// header of the state, and is nil if the saved setting is unknown. current describes the live
// keyspace, and has neither AuthOn nor AuthOff set if the keyspace has not answered.
func effectOfRestore(saved *state.Head) connect.Effect {
	return func(name string, current ops.AccessSummary) string {
		withoutAuth := accessWithoutAuth(current)
		switch {
		case saved == nil:
			return effectOfUnknownAuth(name, current, withoutAuth)
		case saved.Auth.Enabled:
			return effectOfAuthOn(name, current)
		default:
			return effectOfAuthOff(name, current, withoutAuth)
		}
	}
}

// oldUsers describes the effect of a restore on a keyspace that has Auth on before and after.
const oldUsers = "users, roles and passwords become the saved ones: those removed since then work again, and newer ones are lost"

// effectOfUnknownAuth describes the restore of a file whose setting of Auth is unknown. withoutAuth
// says who would have access with Auth off.
func effectOfUnknownAuth(name string, current ops.AccessSummary, withoutAuth string) string {
	switch {
	case current.AuthOff:
		return fmt.Sprintf("if the file has Auth on, this switches Auth on in keyspace %s, with the file's users and passwords",
			name)
	case current.AuthOn:
		return fmt.Sprintf("in keyspace %s, %s; if the file has Auth off, %s", name, oldUsers, withoutAuth)
	}
	// The present setting is unknown too, as when a keyspace without a quorum is restored from an
	// export.
	return fmt.Sprintf("only if keyspace %s or the file uses etcd's Auth: %s; if the file has Auth off, %s",
		name, oldUsers, withoutAuth)
}

// effectOfAuthOn describes the restore of a state that has Auth on.
func effectOfAuthOn(name string, current ops.AccessSummary) string {
	if current.AuthOff {
		return fmt.Sprintf("this switches Auth on in keyspace %s: the saved passwords work again, and clients without a user there are locked out",
			name)
	}
	return fmt.Sprintf("in keyspace %s, %s", name, oldUsers)
}

// effectOfAuthOff describes the restore of a state that has Auth off. withoutAuth says who has
// access then.
func effectOfAuthOff(name string, current ops.AccessSummary, withoutAuth string) string {
	switch {
	case current.AuthOn:
		return fmt.Sprintf("this switches Auth off in keyspace %s: %s", name, withoutAuth)
	case current.AuthOff:
		return ""
	}
	// The present setting is unknown.
	return fmt.Sprintf("keyspace %s will have Auth off, as it had when it was saved; only if Auth was switched on since does that change access: %s",
		name, withoutAuth)
}

// peekHead returns the header of the saved state in r, and a reader that yields the whole state
// from its beginning. If the state is invalid, it returns a nil header and no error, because the
// cluster will report that when it gets the state.
func peekHead(r io.Reader) (head *state.Head, whole io.Reader, _ error) {
	saved, whole, err := carry.Peek(r)
	if errors.Is(err, state.ErrInvalid) {
		return nil, whole, nil
	}
	return &saved, whole, err
}
