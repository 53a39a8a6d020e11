package source

import (
	"context"
	"io"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
)

// Snapshot returns a member's database as `etcdctl snapshot save` writes it, with the checksum at
// its end. It has every write that was acknowledged before the call. Reading ends with ctx, and
// fails if the member stops sending.
func (c *Client) Snapshot(ctx context.Context) (io.ReadCloser, error) {
	return doValue(ctx, c, func(s *session, ctx context.Context) (io.ReadCloser, error) {
		// Make a linearizable read first, so that the member has applied all acknowledged writes.
		if _, err := s.revision(ctx); err != nil {
			return nil, err
		}
		st, err := s.open(
			ctx,
			pb.Maintenance_Snapshot_FullMethodName,
			grpc.StreamDesc{ServerStreams: true},
			&pb.SnapshotRequest{},
		)
		if err != nil {
			return nil, err
		}

		// A source that is a flotilla cluster builds the whole file before it sends the first
		// chunk, so wait longer for that chunk.
		timeout := transferTimeout
		if s.conn.isFlotilla {
			timeout = scanTimeout
		}

		var first pb.SnapshotResponse
		if err := st.expect(&first, timeout); err != nil {
			st.close()
			return nil, err
		}
		return &snapshotReader{stream: st, unread: first.Blob}, nil
	})
}

// DatabaseSize returns the bytes of a member's database, which a snapshot sends in full, and how
// many of them are in use.
func (c *Client) DatabaseSize(ctx context.Context) (total, inUse int64, _ error) {
	status, err := doValue(ctx, c, (*session).status)
	return status.GetDbSize(), status.GetDbSizeInUse(), err
}

type snapshotReader struct {
	stream *stream
	unread []byte
	err    error
}

func (r *snapshotReader) Read(p []byte) (int, error) {
	for len(r.unread) == 0 {
		if r.err != nil {
			return 0, r.err
		}
		var chunk pb.SnapshotResponse
		if err := r.stream.receive(&chunk, transferTimeout); err != nil {
			r.err = r.stream.fail(err)
		} else {
			r.unread = chunk.Blob
		}
	}
	n := copy(p, r.unread)
	r.unread = r.unread[n:]
	return n, nil
}

func (r *snapshotReader) Close() error {
	r.stream.close()
	return nil
}
