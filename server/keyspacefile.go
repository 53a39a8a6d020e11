package server

import (
	"context"
	"errors"
	"io"
	"strings"
	"time"

	"flotilla"
	"flotilla/client/protocol"
	"flotilla/raft/wire"
)

// uploadPatience is how long an import waits for the next piece of its file.
const uploadPatience = time.Minute

// moveFile carries out an import or an export, and gives signs of life meanwhile. It has no timeout. It returns the last reply.
func (t *task) moveFile(admin *flotilla.Admin) (protocol.Reply, *wire.Error) {
	c := t.conn
	if !c.exporting.CompareAndSwap(false, true) {
		return protocol.Reply{}, &wire.Error{Code: wire.CodeOverloaded, Detail: "another file is on its way on this connection"}
	}
	defer c.exporting.Store(false)
	out, stop := t.startPieces()
	defer stop()
	if t.keyspace.Op == protocol.KeyspaceImport {
		return t.importKeyspace(out.ctx, admin)
	}
	revision, err := admin.ExportKeyspace(out.ctx, t.keyspace.Name, out)
	if err == nil {
		err = out.push()
	}
	return keyspaceReply(protocol.Reply{Revision: protocol.Revision(revision)}, err, queryError)
}

func (t *task) importKeyspace(ctx context.Context, admin *flotilla.Admin) (protocol.Reply, *wire.Error) {
	defer t.conn.upload.Store(nil)
	in := &upload{ctx: ctx, c: t.conn, id: t.id, pieces: make(chan []byte, 1)}
	made, err := admin.ImportKeyspace(ctx, t.keyspace.Name, in, t.keyspace.Quota)
	if e, ok := errors.AsType[*wire.Error](err); ok && errors.Is(err, flotilla.ErrBadFile) {
		return protocol.Reply{Kind: protocol.ReplyKeyspace, Outcome: protocol.OutcomeInvalid, Text: e.Detail}, nil
	}
	if err == nil && t.conn.server.view().HadTenant(t.keyspace.Name) {
		made.Notes = append(made.Notes, admin.NameWarning(t.keyspace.Name))
	}
	reply := protocol.Reply{Group: made.Group, Revision: protocol.Revision(made.Revision), Text: strings.Join(made.Notes, "\n")}
	return keyspaceReply(reply, err, queryError) // an import types the errors that leave its outcome unknown
}

// upload reads the file that a client sends for an import.
type upload struct {
	ctx    context.Context // of the one import
	c      *clientConn
	id     uint64
	pieces chan []byte
	rest   []byte
	err    error

	// One buffer is being read, one waits in pieces, and takePiece fills buffers[filling].
	buffers [3][]byte
	filling int
}

// Read implements io.Reader. The first call asks the client for the file, so a client that is refused earlier can try elsewhere.
func (u *upload) Read(b []byte) (int, error) {
	if u.c.upload.Swap(u) != u {
		u.err = u.c.reply(&protocol.Reply{Kind: protocol.ReplyKeyspace, ID: u.id, Outcome: protocol.OutcomeOK, More: true})
	}
	if len(u.rest) == 0 && u.err == nil {
		select {
		case u.rest = <-u.pieces:
			if len(u.rest) == 0 {
				u.err = io.EOF
			}
		case <-u.ctx.Done():
			u.err = u.ctx.Err()
		case <-time.After(uploadPatience):
			u.err = &wire.Error{Code: wire.CodeTimeout, Detail: "no more of the file came for a minute"}
		}
	}
	n := copy(b, u.rest)
	u.rest = u.rest[n:]
	return n, u.err
}

// takePiece hands a piece to its import, and blocks while that is behind. It drops a piece whose import has ended.
func (c *clientConn) takePiece(q *protocol.Request) {
	if u := c.upload.Load(); u != nil && u.id == q.ID {
		u.buffers[u.filling] = append(u.buffers[u.filling][:0], q.Value...)
		select {
		case u.pieces <- u.buffers[u.filling]:
			u.filling = (u.filling + 1) % len(u.buffers)
		case <-u.ctx.Done():
		}
	}
}
