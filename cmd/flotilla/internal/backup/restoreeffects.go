package backup

import (
	"bytes"
	"errors"
	"fmt"
	"io"

	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/internal/admin/ops"
	"flotilla/mvcc/state"
)

// effectOfRestore returns the effect of restoring a state with this head. saved is nil if the head is unknown.
func effectOfRestore(saved *state.Head) connect.Effect {
	const oldUsers = "users, roles and passwords become the saved ones: those removed since then work again, and newer ones are lost"
	return func(name string, now ops.Entry) string {
		withoutAuth := "clients that have only a password are locked out, and those of a trusted CA or a proxy may do everything"
		if now.Open {
			withoutAuth = "the keyspace is open, so anyone may read and change all keys without a password"
		}
		switch {
		case saved == nil && now.AuthOff:
			return fmt.Sprintf("if the file has Auth on, this switches Auth on in keyspace %s, with the file's users and passwords", name)
		case saved == nil && !now.AuthOn: // neither side is known, as when a keyspace without a quorum is restored from an export
			return fmt.Sprintf("only if keyspace %s or the file uses etcd's Auth: %s; if the file has Auth off, %s", name, oldUsers, withoutAuth)
		case saved == nil:
			return fmt.Sprintf("in keyspace %s, %s; if the file has Auth off, %s", name, oldUsers, withoutAuth)
		case saved.Auth.Enabled && now.AuthOff:
			return fmt.Sprintf("this switches Auth on in keyspace %s: the saved passwords work again, and clients that are no user there are locked out", name)
		case saved.Auth.Enabled:
			return fmt.Sprintf("in keyspace %s, %s", name, oldUsers)
		case now.AuthOn:
			return fmt.Sprintf("this switches Auth off in keyspace %s: %s", name, withoutAuth)
		case now.AuthOff:
			return ""
		}
		return fmt.Sprintf("keyspace %s will have Auth off, as it had when it was saved; only if Auth was switched on since does that change access: %s", name, withoutAuth)
	}
}

// peekHead returns the head of the state in r, and a reader of the whole state. The head is nil if the state is not valid, which
// the cluster will report.
func peekHead(r io.Reader) (head *state.Head, whole io.Reader, _ error) {
	var seen bytes.Buffer
	if saved, err := state.NewReader(io.TeeReader(r, &seen)); err == nil {
		head = new(saved.Head())
	} else if !errors.Is(err, state.ErrInvalid) {
		return nil, nil, err
	}
	return head, io.MultiReader(&seen, r), nil
}
