package keyspaces

import (
	"context"
	"crypto/sha256"
	"errors"
	"io"
	"time"

	"flotilla"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
)

const (
	// exportRetry is the delay between two tries of a call.
	exportRetry = 100 * time.Millisecond
	// exportTimeout is how long tries may fail for another reason than a busy node.
	exportTimeout = 15 * time.Second
)

// Snapshot is a keyspace as a file of etcd, held by a node with a replica.
type Snapshot struct {
	// Size is the length of the database, without the checksum that follows it.
	Size     int64
	Revision int64

	host   *flotilla.Host
	holder flotilla.NodeID
	ticket uint64
}

// Export implements flotilla.EtcdFiles. Programs call Admin.ExportKeyspace.
func (n *Node) Export(ctx context.Context, id flotilla.GroupID, w io.Writer) (revision int64, err error) {
	s, err := n.Snapshot(ctx, id)
	if err != nil {
		return 0, err
	}
	return s.Revision, s.writeTo(ctx, w)
}

func (s *Snapshot) writeTo(ctx context.Context, w io.Writer) error {
	return s.Send(ctx, func(piece []byte) error {
		_, err := w.Write(piece)
		return err
	})
}

func (n *Node) snapshotOf(made madeExport) *Snapshot {
	return &Snapshot{Size: made.Size, Revision: made.Revision, host: n.host, holder: made.Holder, ticket: made.Ticket}
}

// Snapshot has a file made with every write that was acknowledged before the call. While the node that would hold it is busy
// with others, it waits. Send must follow.
func (n *Node) Snapshot(ctx context.Context, id flotilla.GroupID) (*Snapshot, error) {
	host := n.Host()
	for since := time.Now(); ; {
		made, err := callReplica(ctx, host, id, makeService, id)
		if err == nil {
			return n.snapshotOf(made), nil
		}
		placed, _ := host.View().FindGroup(id) // its replicas may be on the move
		if placed.Deleted || !worthAnotherExport(err) {
			return nil, err
		}
		if flotilla.CodeOf(err) == wire.CodeOverloaded {
			since = time.Now()
		}
		if time.Since(since) > exportTimeout || syncutil.Sleep(ctx, exportRetry) != nil {
			return nil, err
		}
	}
}

// worthAnotherExport reports whether a request for an export that has failed with err may succeed a moment later.
func worthAnotherExport(err error) bool {
	e, ok := errors.AsType[*wire.Error](err)
	return ok && (e.Retryable() || e.Code == wire.CodeUnknownGroup) && e.Code != wire.CodeStorage && e.Code != wire.CodeStopped
}

// Send passes the file to send, which may keep the pieces, and frees it. The last piece is the checksum. If send takes longer
// than a minute, the file is given up.
func (s *Snapshot) Send(ctx context.Context, send func(piece []byte) error) error {
	defer func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
		defer cancel()
		_, _ = s.read(ctx, s.Size) // if this fails, the holder frees the file later
	}()
	sum := sha256.New()
	for at := int64(0); at < s.Size; {
		piece, err := s.read(ctx, at)
		if err == nil {
			sum.Write(piece)
			err = send(piece)
		}
		if err != nil {
			return err
		}
		at += int64(len(piece))
	}
	return send(sum.Sum(nil))
}

// read fetches the piece at an offset. It survives a change of the epoch or of the connection.
func (s *Snapshot) read(ctx context.Context, at int64) ([]byte, error) {
	for since := time.Now(); ; {
		piece, err := readService.Call(ctx, s.host, s.holder, pieceRequest{s.ticket, at})
		e, failed := errors.AsType[*wire.Error](err)
		if !failed || !e.Retryable() || e.Code == wire.CodeStorage || time.Since(since) > exportTimeout || syncutil.Sleep(ctx, exportRetry) != nil {
			return piece, err
		}
	}
}
