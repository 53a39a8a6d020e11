package state

import (
	"bytes"
	"errors"
	"io"
	"slices"
	"testing"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"
)

// history returns a state with a user and the first records of a fixed history. The leases 3 and 7
// have keys at revision 6.
func history(t *testing.T, h Head, leases ...Lease) []byte {
	t.Helper()
	var b bytes.Buffer
	h.Compacted, h.Quota, h.Auth = -1, 1<<20, Auth{Revision: 2}
	w := NewWriter(&b, h)
	_ = w.User(User{Name: "u"}) // Close has the errors
	for _, l := range leases {
		_ = w.Lease(l)
	}

	const deleted = -1
	for i, c := range []struct {
		key   string
		lease int64
	}{{"a", 7}, {"b", 5}, {"c", 9}, {"c", 0}, {"d", 3}, {"a", deleted}, {"d", deleted}}[:h.Revision-1] {
		kv := &mvccpb.KeyValue{Key: []byte(c.key)}
		if c.lease != deleted {
			kv.ModRevision, kv.Version, kv.Lease = int64(i+2), 1, c.lease
		}
		encoded, _ := proto.Marshal(kv)
		_ = w.Record(Record{Revision: int64(i + 2), Deleted: c.lease == deleted, KV: encoded})
	}

	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

func TestACopyAtARevisionHasALeaseForEveryKey(t *testing.T) {
	kept := Lease{5, 1000, 4}
	now := history(t, Head{Revision: 8, Stamp: 4}, kept)
	for revision, leases := range map[int64][]Lease{
		1: {kept},
		6: {{3, 60, 5}, kept, {7, 60, 6}},
		7: {{3, 60, 5}, kept},
		8: {kept},
	} {
		lost, err := LostLeases(bytes.NewReader(now), revision, 60)
		var got bytes.Buffer
		err = errors.Join(err, Copy(&got, bytes.NewReader(now), func(h *Head) error {
			h.Revision = revision
			return nil
		}, lost...))
		want := history(t, Head{Revision: revision, Stamp: uint64(3 + len(leases))}, leases...)
		if err != nil || !slices.Equal(got.Bytes(), want) {
			t.Errorf("at %d, with the lost leases %v: %v\n got %x\nwant %x", revision, lost, err, got.Bytes(), want)
		}
	}
}

func TestCopyRefusesAStreamThatIsCut(t *testing.T) {
	whole := history(t, Head{Revision: 8})
	for n := range whole {
		err := Copy(io.Discard, bytes.NewReader(whole[:n]), func(h *Head) error {
			h.Revision = 2
			return nil
		})
		if !errors.Is(err, ErrInvalid) {
			t.Fatalf("%d of %d bytes: %v", n, len(whole), err)
		}
	}
}
