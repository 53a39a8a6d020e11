package client

import (
	"context"
	"errors"

	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/preflight"
	"flotilla/internal/format/kvwire"
	"flotilla/raft/wire"
)

// CreateKeyspace creates an empty keyspace and returns its group. name is a DNS label. If it is
// taken, the error is ErrPrecondition. If it is reserved, it is refused as unsafe: see
// ReuseKeyspaceName. After ErrOutcomeUnknown, Keyspaces shows whether it was created.
func (c *Client) CreateKeyspace(ctx context.Context, name string) (wire.GroupID, error) {
	r, err := c.changeKeyspace(ctx, protocol.Keyspace{Op: protocol.KeyspaceCreate, Name: name})
	return r.Group, err
}

// ReuseOptions are the options of ReuseKeyspaceName.
type ReuseOptions = protocol.ReuseOptions

// ReuseKeyspaceName lets the next keyspace have a name that is reserved, whoever its tenant is. A
// name is reserved for the tenant whose keyspace was deleted or set aside under it, and also if
// clients dial a host of the cluster that begins with it.
//
// The call first revokes all certificates that have been issued for the name so far. It fails with
// ErrPrecondition if a keyspace has the name. For a name of which the cluster has no trace, it
// succeeds and revokes nothing.
func (c *Client) ReuseKeyspaceName(ctx context.Context, name string, o ReuseOptions) error {
	_, err := ops.ReuseName.Call(ctx, c, ops.ReuseRequest{Keyspace: name, KeepCertificates: o.KeepCertificates})
	if e, ok := errors.AsType[*Error](err); ok {
		e.Key = name
	}
	return err
}

// Keyspaces returns all keyspaces, sorted by name. It sees every creation and deletion that was
// acknowledged before the call. It wakes no keyspace.
func (c *Client) Keyspaces(ctx context.Context) ([]protocol.KeyspaceStatus, error) {
	r, err := c.read(ctx, nil, &protocol.Request{
		Kind:     protocol.KindKeyspace,
		Keyspace: protocol.Keyspace{Op: protocol.KeyspaceList},
	})
	if err == nil && r.Status == nil {
		err = errUnexpected
	}
	if err != nil {
		return nil, aboutKeyspace("", noEffectError(ops.ListKeyspaces.Action, nil, err))
	}
	return r.Status.Keyspaces, nil
}

// DeleteKeyspace deletes a keyspace and its data permanently. If there is none of that name, the
// error is ErrNotFound. If the continuous backup lacks some of its changes, the name is free at
// once, but the nodes keep the data as NAME-deleted-GROUP until those are uploaded.
func (c *Client) DeleteKeyspace(ctx context.Context, name string) error {
	_, err := c.DeleteKeyspaceWith(ctx, name, Deletion{})
	return err
}

// ForceDeleteKeyspace deletes a keyspace that has no majority, which DeleteKeyspace refuses as
// unsafe. Replicas that run but are cut off may go on acknowledging writes, and these are lost.
// It is refused too if such a replica answers this client.
func (c *Client) ForceDeleteKeyspace(ctx context.Context, name string) error {
	_, err := c.DeleteKeyspaceWith(ctx, name, Deletion{Force: true})
	return err
}

// Deletion says how DeleteKeyspaceWith deletes a keyspace.
type Deletion struct {
	// Force deletes it as ForceDeleteKeyspace does.
	Force bool
	// Revoke also revokes all certificates that have been issued so far for its name.
	Revoke bool
}

// DeleteKeyspaceWith is like DeleteKeyspace, but takes options. The warning says what the
// continuous backup lacks of the keyspace, and is normally empty.
func (c *Client) DeleteKeyspaceWith(ctx context.Context, name string, how Deletion) (warning string, _ error) {
	op := protocol.KeyspaceDelete
	switch {
	case how.Force && how.Revoke:
		op = protocol.KeyspaceForceDeleteRevoke
	case how.Force:
		op = protocol.KeyspaceForceDelete
	case how.Revoke:
		op = protocol.KeyspaceDeleteRevoke
	}
	if how.Force {
		if err := c.guard(ctx, ops.Keyspace(uint8(op)), name, preflight.KeyspaceDeletion(name)); err != nil {
			return "", err
		}
	}
	r, err := c.changeKeyspace(ctx, protocol.Keyspace{Op: op, Name: name})
	if err != nil {
		return "", err
	}
	return r.Text, nil
}

// SetKeyspaceQuota limits the size of a keyspace. If there is none of that name, the error is
// ErrNotFound. Lowering the quota below the keyspace's present size is refused as unsafe.
func (c *Client) SetKeyspaceQuota(ctx context.Context, name string, bytes int64) error {
	_, err := c.changeKeyspace(ctx, protocol.Keyspace{
		Op:    protocol.KeyspaceQuota,
		Name:  name,
		Quota: bytes,
	})
	return err
}

func (c *Client) changeKeyspace(ctx context.Context, k protocol.Keyspace) (protocol.Reply, error) {
	return c.sendKeyspaceChange(ctx, &protocol.Request{Kind: protocol.KindKeyspace, Keyspace: k})
}

func (c *Client) sendKeyspaceChange(ctx context.Context, q *protocol.Request) (protocol.Reply, error) {
	k := q.Keyspace
	r, err := c.change(ctx, q, protocol.ReplyKeyspace)
	operation := q.Op()
	if e, failed := errors.AsType[*Error](err); failed {
		err = aboutKeyspace(k.Name, e)
	} else {
		err = keyspaceOutcome(operation.Action, k.Name, &r)
	}
	operation.NoteOutcome(ctx, err)
	return r, err
}

const listHint = "see what there is: flotilla keyspace list"

// aboutKeyspace adds the keyspace's name to e. The general hints in an Error are meant for requests
// about keys and groups, so it replaces them by hints that suit a keyspace.
func aboutKeyspace(name string, e *Error) *Error {
	e.Key = name
	if w, ok := errors.AsType[*wire.Error](e.Err); ok && e.Class == protocol.ClassUsage && w.Detail != "" {
		e.Message, e.Hint = w.Detail, ""
		if w.Code == wire.CodeTooLarge {
			e.Hint = "give a larger --quota, or compact etcd and save again"
		}
	}
	// If the request may have taken effect, the list of keyspaces shows whether it has. A lost
	// connection in a request that has certainly changed nothing is reported as an unreachable
	// node, not as a timeout.
	if e.Ambiguous() {
		e.Hint = listHint
	} else if e.Code == codeTimeout && errors.Is(e.Err, errLost) {
		e.Code = "unreachable"
		e.Hint = "this request changed nothing: try again"
	}
	return e
}

// keyspaceOutcome returns the error for a ReplyKeyspace that reports a refusal, or nil for a
// success. op names the operation in that error.
func keyspaceOutcome(op, name string, r *protocol.Reply) error {
	p := protocol.Problem{Class: protocol.ClassPrecondition, Hint: listHint}
	switch r.Outcome {
	case kvwire.OK:
		return nil
	case kvwire.NotFound:
		p.Code, p.Message = codeNotFound, "no such keyspace"
	case kvwire.Conflict:
		p.Code = codeConflict
		p.Message = "a keyspace of this name exists"
	case kvwire.Invalid:
		p = protocol.Problem{
			Code:    codeBadFile,
			Class:   protocol.ClassUsage,
			Message: r.Text,
			Hint:    "nothing was imported; make the file with: etcdctl snapshot save",
		}
	default:
		return aboutKeyspace(name, uncertainChange(op, errUnexpected))
	}
	return &Error{Op: op, Key: name, Problem: p}
}
