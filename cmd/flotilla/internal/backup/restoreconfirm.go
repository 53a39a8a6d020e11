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
	"flotilla/internal/admin/ops"
	"flotilla/internal/recovery/carry"
	"flotilla/mvcc/state"
	"flotilla/server/backup"
)

// confirmReplace asks the user whether to replace the live keyspace. what describes the
// saved state.
func (x *restorer) confirmReplace(what string) error {
	if x.yes {
		x.sh.Warn(x.Effects(effectOfRestore(x.head), x.name))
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
	loss.Rights = x.Effects(effectOfRestore(x.head), x.name)
	if x.options.Renumber {
		loss.Costs = append(loss.Costs, "its revision may fall: restart all its clients, or their watches stay silent")
	}

	for _, k := range runningKeyspaces(x.Connection) {
		if k.Name == x.name && k.State == protocol.GroupLeaderless {
			loss.Costs = append(
				loss.Costs,
				"it has no reachable leader: if its nodes run and are only cut off, stop them first, "+
					"or they acknowledge writes that the restored keyspace lacks",
			)
		}
	}
	return x.sh.ConfirmLoss(x.BaseCtx, loss)
}

// confirmNew is used if the restore replaces no keyspace. It tells the user who will have access to
// the new keyspace, and asks for confirmation.
func (x *restorer) confirmNew() error {
	var rights []string
	if !x.options.Replace {
		rights = x.ReusedNames(x.sh, x.yes, x.as)
	}
	if x.head != nil && x.head.Auth.Enabled {
		rights = append(rights, fmt.Sprintf(
			"the saved passwords open keyspace %s, also those that were changed or removed since",
			x.as,
		))
	}
	return x.sh.ConfirmRights(x.BaseCtx, "Restore it?", rights, x.yes)
}

// confirmAccess asks the user before the saved access policy lets anybody in again.
func (x *restorer) confirmAccess(policy backup.Terms) error {
	var who []string
	for _, der := range policy.Access.Authorities {
		who = append(who, fmt.Sprintf("the clients of the CA %.8x", der.Fingerprint()))
	}
	for _, issuer := range policy.Access.Issuers {
		who = append(who, "the holders of its certificates from cluster "+issuer.Cluster)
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

// effectOfRestore returns a function that describes how restoring a state changes etcd's Auth in a
// keyspace. saved is the header of that state, or nil if it is unknown. The present setting may be
// unknown too: AuthOn and AuthOff are both false if the keyspace has not answered.
func effectOfRestore(saved *state.Head) connect.Effect {
	const oldUsers = "users, roles and passwords become the saved ones: those removed since then work again, and newer ones are lost"
	return func(name string, current ops.AccessSummary) string {
		withoutAuth := "clients that have only a password are locked out, and those of a trusted CA or a proxy may do everything"
		if current.Open {
			withoutAuth = "the keyspace is open, so anyone may read and change all keys without a password"
		}

		switch {
		case saved == nil && current.AuthOff:
			return fmt.Sprintf("if the file has Auth on, this switches Auth on in keyspace %s, with the file's users and passwords",
				name)
		case saved == nil && !current.AuthOn:
			// The Auth setting is unknown on both sides, as when a keyspace without a quorum is
			// restored from an export.
			return fmt.Sprintf("only if keyspace %s or the file uses etcd's Auth: %s; if the file has Auth off, %s",
				name, oldUsers, withoutAuth)
		case saved == nil:
			return fmt.Sprintf("in keyspace %s, %s; if the file has Auth off, %s", name, oldUsers, withoutAuth)
		case saved.Auth.Enabled && current.AuthOff:
			return fmt.Sprintf("this switches Auth on in keyspace %s: the saved passwords work again, and clients without a user there are locked out",
				name)
		case saved.Auth.Enabled:
			return fmt.Sprintf("in keyspace %s, %s", name, oldUsers)
		case current.AuthOn:
			return fmt.Sprintf("this switches Auth off in keyspace %s: %s", name, withoutAuth)
		case current.AuthOff:
			return ""
		}
		return fmt.Sprintf("keyspace %s will have Auth off, as it had when it was saved; only if Auth was switched on since does that change access: %s",
			name, withoutAuth)
	}
}

// peekHead returns the head of the state in r, and a reader of the whole state. The head is nil if
// the state is not valid, which the cluster will report.
func peekHead(r io.Reader) (head *state.Head, whole io.Reader, _ error) {
	saved, whole, err := carry.Peek(r)
	if errors.Is(err, state.ErrInvalid) {
		return nil, whole, nil
	}
	return &saved, whole, err
}
