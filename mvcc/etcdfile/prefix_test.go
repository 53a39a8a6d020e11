package etcdfile

import (
	"bytes"
	"io"
	"strings"
	"testing"

	"flotilla/internal/format/mvccwire"
	"flotilla/internal/format/state"
)

func TestAPrefixTakesOneTenantWithItsRevisions(t *testing.T) {
	record := func(revision, sub int64, key string, lease int64) state.Record {
		kv := mvccwire.KeyValue{
			Key:            []byte(key),
			CreateRevision: revision,
			ModRevision:    revision,
			Version:        1,
			Lease:          lease,
		}
		return state.Record{Revision: revision, Sub: sub, KV: kv.Append(nil)}
	}
	stream := func(leases []int64, records ...state.Record) []byte {
		var b bytes.Buffer
		w := state.NewWriter(&b, state.Head{Revision: 6, Compacted: 2, Stamp: 1})
		for _, id := range leases {
			must(t, w.Lease(state.Lease{ID: id, TTL: 60, Stamp: 1}))
		}
		for _, r := range records {
			must(t, w.Record(r))
		}
		must(t, w.Close())
		return b.Bytes()
	}
	deletion := state.Record{Revision: 5, Deleted: true, KV: mvccwire.KeyValue{Key: []byte("/t1/a")}.Append(nil)}
	shared := stream(
		[]int64{7, 8},
		record(2, 0, "/t1/a", 0),
		record(3, 0, "/t10/a", 8),
		record(4, 0, "/t2/a", 0),
		record(4, 1, "/t1/b", 7),
		deletion,
		record(6, 0, "/t2/b", 0),
	)
	db, err := FromState(t.Context(), bytes.NewReader(shared), t.TempDir())
	must(t, err)
	defer db.Close()

	file, err := io.ReadAll(db)
	must(t, err)

	var got bytes.Buffer
	_, err = PrefixToState(t.Context(), &got, bytes.NewReader(file), t.TempDir(), 0, []byte("/t1/"))
	want := stream([]int64{7}, record(2, 0, "/t1/a", 0), record(4, 0, "/t1/b", 7), deletion)
	if err != nil || !bytes.Equal(got.Bytes(), want) {
		t.Errorf("got %q, %v; want %q", &got, err, want)
	}

	for prefix, want := range map[string]string{"/t1": `also matches "/t10/a"`, "/t3/": "no key"} {
		_, err := PrefixToState(t.Context(), io.Discard, bytes.NewReader(file), t.TempDir(), 0, []byte(prefix))
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %s", prefix, err, want)
		}
	}

	users := withUsers()
	users["key"] = map[string][]byte{
		"\x00\x00\x00\x00\x00\x00\x00\x02_\x00\x00\x00\x00\x00\x00\x00\x00": record(2, 0, "/t1/a", 0).KV,
	}
	got.Reset()
	s, err := PrefixToState(
		t.Context(),
		&got,
		bytes.NewReader(databaseOf(t, 4096, users)),
		t.TempDir(),
		0,
		[]byte("/t1"),
	)
	if err != nil || s.HasAuth || bytes.Contains(got.Bytes(), []byte("root")) {
		t.Errorf("the users of all tenants came along: %q, %v", &got, err)
	}
}
