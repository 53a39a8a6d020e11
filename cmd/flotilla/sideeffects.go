package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"

	"flotilla/internal/admin/ops"
	"flotilla/mvcc/state"
)

// This file finds out how a command changes who may do what in a keyspace. The sentences go into loss.rights.

// effect describes what a command does to the rights in one keyspace. It returns "" if there is nothing to say.
type effect func(name string, now ops.Entry) string

// effects returns the sentences of an effect on these keyspaces. If the cluster does not answer, as one before version 0.4 does
// not, the effect gets an Entry in which nothing is known. The command goes on, and reports a fault of the cluster itself.
func (c connection) effects(describe effect, names ...string) (sentences []string) {
	ctx, cancel := context.WithTimeout(c.base, min(c.timeout, costTimeout))
	defer cancel()
	for _, name := range names {
		now, _ := ops.ShowEntry.Call(ctx, c, ops.EntryRequest{Keyspace: name})
		if sentence := describe(name, now); sentence != "" {
			sentences = append(sentences, sentence)
		}
	}
	return sentences
}

// reusedNames warns of the names that certificates of an earlier tenant still open. It asks the cluster only if a person can still
// say no, because the result of making a keyspace has the same warning.
func (c connection) reusedNames(sh *shell, yes bool, names ...string) []string {
	if yes || !sh.attended {
		return nil
	}
	return c.effects(func(_ string, now ops.Entry) string { return now.NameWarning }, names...)
}

func effectOfOpen(name string, now ops.Entry) string {
	switch {
	case !now.Exists || now.Open:
		return ""
	case now.AuthOn:
		return fmt.Sprintf("keyspace %s has Auth on: once 'auth disable' or a restore switches it off, callers without a certificate may do everything", name)
	}
	return fmt.Sprintf("while keyspace %s has Auth off, callers without a certificate may read and change all keys, and lock others out by switching Auth on", name)
}

func effectOfClose(name string, now ops.Entry) string {
	if !now.Open || now.AuthOn {
		return ""
	}
	return fmt.Sprintf("while keyspace %s has Auth off, this also locks out the clients that have only a password", name)
}

func effectOfCopy(name string, now ops.Entry) string {
	if !now.AuthOn {
		return ""
	}
	return fmt.Sprintf("the passwords of keyspace %s open the copy too, even after they are changed in %[1]s", name)
}

// effectOfRestore returns the effect of restoring a state with this head. saved is nil if the head is unknown.
func effectOfRestore(saved *state.Head) effect {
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
