package server

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"strings"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/raft/wire"
)

// uploadPatience is how long an import waits for the next piece of its file.
const uploadPatience = time.Minute

// moveFile carries out an import, an export or another operation that may take long, and gives signs of life meanwhile. It has no timeout.
// It returns the last reply.
func (t *task) moveFile(host *flotilla.Host) (protocol.Reply, *wire.Error) {
	c := t.conn
	if !c.exporting.CompareAndSwap(false, true) {
		return protocol.Reply{}, &wire.Error{Code: wire.CodeOverloaded, Detail: "another file is on its way on this connection"}
	}
	defer c.exporting.Store(false)
	out, stop := t.startPieces()
	defer stop()
	var revision int64
	var err error
	switch admin, name := host.Admin(), t.keyspace.Name; t.keyspace.Op {
	case protocol.KeyspaceImport, protocol.KeyspaceRestore, protocol.KeyspaceCopy:
		made, err := t.importKeyspace(out.ctx, admin)
		if err == nil && !t.restoresInPlace() && host.View().HadTenant(name) {
			made.Notes = append(made.Notes, admin.NameWarning(name))
		}
		return importReply(made, err)
	case protocol.KeyspaceExport:
		revision, err = admin.ExportKeyspace(out.ctx, name, out)
	case protocol.KeyspaceRemains:
		revision, err = admin.ExportRemains(out.ctx, name, out)
	case protocol.KeyspaceHash:
		var h flotilla.StateHash
		if h, err = admin.HashKeyspace(out.ctx, name); err == nil {
			err = json.NewEncoder(out).Encode(protocol.StateHash{Group: h.Group, Index: h.Index, Sum: h.Sum[:]})
		}
	case protocol.KeyspaceBackupSettings:
		err = json.NewEncoder(out).Encode(host.View().Backup()) // also without a majority, when it is needed most
	case protocol.KeyspaceSetBackup:
		err = t.configureBackup(out.ctx)
	}
	if err == nil {
		err = out.push()
	}
	return keyspaceReply(protocol.Reply{Revision: protocol.Revision(revision)}, err, queryError)
}

// restoresInPlace reports whether a keyspace comes back under its own name. It stays the same tenant's then, even if it was deleted.
func (t *task) restoresInPlace() bool {
	r, err := protocol.ParseRestoring(t.payload)
	return t.keyspace.Op == protocol.KeyspaceRestore && err == nil && r.Replace
}

func (t *task) configureBackup(ctx context.Context) error {
	configure := t.conn.server.cfg.ConfigureBackup
	if configure == nil {
		return badRequest("this program has no continuous backup: see package server/backup")
	}
	var b catalog.Backup
	if err := json.Unmarshal(t.payload, &b); err != nil {
		return &wire.Error{Code: wire.CodeBadRequest, Cause: err}
	}
	return configure(ctx, b)
}

func (t *task) importKeyspace(ctx context.Context, admin *flotilla.Admin) (flotilla.Imported, error) {
	defer t.conn.upload.Store(nil)
	k, in := t.keyspace, &upload{ctx: ctx, c: t.conn, id: t.id, pieces: make(chan []byte, 1)}
	if k.Op == protocol.KeyspaceImport {
		return admin.ImportKeyspace(ctx, k.Name, in, k.Quota)
	}
	r, err := protocol.ParseRestoring(t.payload)
	switch {
	case err != nil:
		return flotilla.Imported{}, &wire.Error{Code: wire.CodeBadRequest, Cause: err}
	case k.Op == protocol.KeyspaceCopy:
		return admin.CopyKeyspace(ctx, r.From, k.Name, r.Revision)
	}
	return admin.RestoreKeyspace(ctx, k.Name, in, flotilla.RestoreOptions{State: r.State, Quota: k.Quota, Bump: r.Bump, Replace: r.Replace})
}

func importReply(made flotilla.Imported, err error) (protocol.Reply, *wire.Error) {
	if e, ok := errors.AsType[*wire.Error](err); ok && errors.Is(err, flotilla.ErrBadFile) {
		return protocol.Reply{Kind: protocol.ReplyKeyspace, Outcome: protocol.OutcomeInvalid, Text: e.Detail}, nil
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
