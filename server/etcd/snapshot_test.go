package etcd_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"strings"
	"sync/atomic"
	"testing"
	"testing/iotest"
	"testing/synctest"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla"
	"flotilla/server/etcd/etcdtest"
)

func fetchSnapshot(ctx context.Context, from pb.MaintenanceClient) (file []byte, revision int64, err error) {
	stream, err := from.Snapshot(ctx, &pb.SnapshotRequest{})
	for err == nil {
		var r *pb.SnapshotResponse
		r, err = stream.Recv()
		if err == io.EOF {
			return file, revision, nil
		}
		file, revision = append(file, r.GetBlob()...), r.GetHeader().GetRevision()
	}
	return nil, 0, err
}

// One of the four nodes has no replica.
func TestEveryNodeExportsTheLastWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{Nodes: 4})
		kv := pb.NewKVClient(c.Dial(1, "default"))
		for id := flotilla.NodeID(1); id <= 4; id++ {
			value := bytes.Repeat([]byte{byte(id)}, 600<<10)
			from := pb.NewMaintenanceClient(c.Dial(id, "default"))
			retryUntilOK(t, func() error {
				put, err := kv.Put(t.Context(), &pb.PutRequest{Key: []byte("k"), Value: value})
				if err != nil {
					return err
				}
				file, revision, err := fetchSnapshot(t.Context(), from)
				if err == nil && (revision < put.Header.Revision || !bytes.Contains(file, value)) {
					t.Errorf("node %d: the file of revision %d lacks the put of revision %d",
						id, revision, put.Header.Revision)
				}
				return err
			})
		}
	})
}

func TestAFailedImportLeavesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{})
		ctx, admin := t.Context(), c.Node(1).Host.Admin()
		var file bytes.Buffer
		_, err := pb.NewKVClient(c.Dial(1, "default")).Put(ctx, &pb.PutRequest{
			Key:   []byte("k"),
			Value: make([]byte, 300<<10),
		})
		if _, failed := admin.ExportKeyspace(ctx, "default", &file); err != nil || failed != nil {
			t.Fatal(err, failed)
		}

		whole := func() io.Reader { return bytes.NewReader(file.Bytes()) }
		_, err = admin.ImportKeyspace(ctx, "copy", io.LimitReader(whole(), 200<<10), 0)
		if !errors.Is(err, flotilla.ErrBadFile) {
			t.Errorf("a cut file: %v", err)
		}

		_, err = admin.ImportKeyspace(ctx, "copy", iotest.TimeoutReader(whole()), 0)
		if !errors.Is(err, iotest.ErrTimeout) {
			t.Errorf("a reader that fails: %v", err)
		}

		size := c.Node(1).Keyspaces.Store().Lookup(c.Create("default")).Summary().Size
		_, err = admin.ImportKeyspace(ctx, "copy", whole(), size-1)
		if e, ok := errors.AsType[*flotilla.Error](err); !ok || e.Code != flotilla.CodeTooLarge {
			t.Errorf("one byte over the quota: %v", err)
		}

		var headroom atomic.Int64
		headroom.Store(size)
		c.Node(1).Host.Handle("flotilla.room", func(context.Context, flotilla.NodeID, []byte) ([]byte, error) {
			return binary.AppendVarint(nil, headroom.Load()), nil
		})
		_, err = admin.ImportKeyspace(ctx, "copy", whole(), 0)
		if flotilla.CodeOf(err) != flotilla.CodeConflict || !strings.Contains(err.Error(), "node 1 has room") {
			t.Errorf("space for an empty keyspace, but not for this one: %v", err)
		}

		headroom.Store(3 * size)
		imported, err := admin.ImportKeyspace(ctx, "copy", whole(), size)
		if err != nil || imported.Revision != 2 || imported.Notes != nil {
			t.Errorf("%+v, %v", imported, err)
		}
	})
}
