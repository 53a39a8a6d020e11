package client

import (
	"context"
	"io"
	"slices"
	"strings"
	"sync"
	"time"

	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/ops/requestop"
	"flotilla/raft/wire"
)

// Imported describes a keyspace that was made from a snapshot of etcd.
type Imported struct {
	Group    wire.GroupID
	Revision int64
	// Notes are for the operator: what was left out, could not be checked, or is not
	// replicated yet.
	Notes []string
}

// ImportKeyspace creates a keyspace from what `etcdctl snapshot save` wrote, with its revisions,
// history and leases. quota is in bytes, 0 for the default. It gives up when ctx ends, or after 30
// seconds without progress.
//
// After an error there is no new keyspace, except perhaps with ErrOutcomeUnknown. A taken name is
// ErrPrecondition, a damaged or foreign file ErrBadFile, and data beyond the quota ErrUsage. An
// error of r is returned unchanged.
func (c *Client) ImportKeyspace(ctx context.Context, name string, r io.Reader, quota int64) (Imported, error) {
	m := &longOp{
		keyspaceOp: protocol.Keyspace{Op: protocol.KeyspaceImport, Name: name, Quota: quota},
		from:       r,
		to:         io.Discard,
	}
	return c.makeKeyspace(ctx, m)
}

func (c *Client) makeKeyspace(ctx context.Context, m *longOp) (Imported, error) {
	if err := c.runLongOp(ctx, m); err != nil {
		return Imported{}, err
	}
	notes := strings.FieldsFunc(m.reply.Text, func(r rune) bool { return r == '\n' })
	return Imported{m.reply.Group, int64(m.reply.Revision), notes}, nil
}

// ExportKeyspace writes a file for `etcdutl snapshot restore` to w, and returns its revision. The
// file has every write that was acknowledged before the call. It gives up like ImportKeyspace. If w
// blocks for ten seconds, the node cuts it off.
//
// After an error, discard the output. An unknown name is ErrNotFound. An error of w is returned
// unchanged.
func (c *Client) ExportKeyspace(ctx context.Context, name string, w io.Writer) (revision int64, err error) {
	m := &longOp{keyspaceOp: protocol.Keyspace{Op: protocol.KeyspaceExport, Name: name}, to: w}
	err = c.runLongOp(ctx, m)
	return int64(m.reply.Revision), err
}

// longOp is an import or an export of a keyspace, or another operation that may take long.
type longOp struct {
	keyspaceOp protocol.Keyspace
	// command names an ops.Untimed command, which is sent in place of ask.
	command  string
	value    []byte // of the request
	from     io.Reader
	to       io.Writer
	reply    protocol.Reply // the latest
	begun    bool           // from or to was used, so there is no other try
	sent     bool           // the node may have all of from
	localErr error          // an error of from or to
}

func (m *longOp) request() *protocol.Request {
	if m.command != "" {
		return &protocol.Request{
			Kind:    protocol.KindCommand,
			ID:      1,
			Command: m.command,
			Value:   m.value,
		}
	}
	return &protocol.Request{
		Kind:     protocol.KindKeyspace,
		ID:       1,
		Keyspace: m.keyspaceOp,
		Value:    m.value,
	}
}

func (m *longOp) operation() *ops.Op { return requestop.Of(m.request()) }

// isFinal reports whether a command was refused for a reason other than the state of the node that
// was asked. Such a command has waited and retried at the node already, so another try would only
// delay the message.
func (m *longOp) isFinal(refusal *wire.Error) bool {
	return m.command != "" && refusal != nil &&
		!slices.Contains(
			[]wire.Code{wire.CodeNoLeader, wire.CodeStopped, wire.CodeStaleEpoch, wire.CodeOverloaded},
			refusal.Code,
		)
}

// runLongOp tries nodes until one begins m.
func (c *Client) runLongOp(ctx context.Context, m *longOp) error {
	op := m.operation().Action
	ctx, onData, end, err := c.beginTransfer(ctx)
	if err != nil {
		return noEffectError(op, nil, err)
	}
	defer end()

	diskFaults := map[*peer]int{}
	for p, began := newBackoff(), time.Now(); ; {
		at := c.anyPeer()
		m.sent = false
		err := c.tryLongOp(ctx, at, m, onData)
		// not taken from err: the cause of ctx may be the refusal of another call
		refusal := m.reply.Err
		switch {
		case m.localErr != nil:
			return m.localErr
		case err == nil:
			return keyspaceOutcome(op, m.keyspaceOp.Name, &m.reply)
		case m.sent && (refusal == nil || refusal.Ambiguous()):
			return aboutKeyspace(m.keyspaceOp.Name, uncertainChange(op, err))
		case at != nil:
			at.avoid()
		}

		if refusal != nil && refusal.Code == wire.CodeStorage {
			diskFaults[at]++
		}
		if !m.begun && !m.isFinal(refusal) && diskFaults[at] < maxDiskFaults && time.Since(began) < exportTimeout {
			err = c.awaitRetry(ctx, wire.MetadataGroup, &p, err)
		}
		if err != nil {
			return aboutKeyspace(m.keyspaceOp.Name, noEffectError(op, nil, err))
		}
	}
}

// tryLongOp makes one attempt at p, on a connection of its own. It calls onData for each reply.
func (c *Client) tryLongOp(ctx context.Context, p *peer, m *longOp, onData func()) error {
	l, err := c.connectExport(ctx, p)
	if err != nil {
		return err
	}

	var sending sync.WaitGroup
	defer sending.Wait()
	defer l.close()
	defer context.AfterFunc(ctx, l.close)()
	if !m.operation().AllowedIn(uint16(l.version)) {
		return tooOld(p, 0)
	}

	m.sent = m.operation().Retry == ops.Once // the request alone makes the change
	if err := l.send(ctx, m.request()); err != nil {
		return err
	}

	for ; ; onData() {
		m.reply, err = l.receive(ctx)
		switch r := &m.reply; {
		case err != nil:
			return err
		case r.Kind == protocol.ReplyError:
			return r.Err
		case lacksCommand(r):
			m.sent = false
			return tooOld(p, 0)
		case r.Kind == protocol.ReplyKeyspace && !r.More, r.Kind == protocol.ReplyCommand && m.command != "":
			return nil
		case r.Kind == protocol.ReplyKeyspace && m.from != nil && !m.begun:
			m.begun = true
			sending.Go(func() { m.upload(ctx, l) })
		case r.Kind != protocol.ReplyExport:
			return errUnexpected
		case len(r.Value) > 0:
			m.begun = true
			if _, err := m.to.Write(r.Value); err != nil {
				m.localErr = err
				return err
			}
		}
	}
}

// upload sends the file. If the connection fails, its reader reports that.
func (m *longOp) upload(ctx context.Context, l *link) {
	send := func(chunk []byte) error {
		return l.send(ctx, &protocol.Request{Kind: protocol.KindPiece, ID: 1, Value: chunk})
	}
	for chunk := make([]byte, protocol.MaxPieceBytes); ; {
		switch n, err := m.from.Read(chunk); {
		case n > 0 && send(chunk[:n]) != nil:
			return
		case err == io.EOF:
			m.sent = true
			_ = send(nil)
			return
		case err != nil:
			m.localErr = err
			l.close()
			return
		}
	}
}
