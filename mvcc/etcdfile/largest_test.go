package etcdfile

import (
	"strings"
	"testing"

	"flotilla/internal/format/mvccwire"
	"flotilla/internal/format/state"
)

func TestAnImportMeasuresTheLargestWrites(t *testing.T) {
	keys := map[string][]byte{}
	add := func(revision, count int64, size int, deleted bool) {
		for sub := range count {
			r := state.Record{Revision: revision, Sub: sub, Deleted: deleted, KV: put(revision, size).KV}
			if deleted {
				r.KV = mvccwire.KeyValue{Key: []byte("2")}.Append(nil)
			}
			keys[string(position(r))] = r.KV
		}
	}
	add(2, 1, 999, false)
	add(3, 3, 499, false)
	add(4, 5, 0, false)
	add(5, 9, 0, true)
	_, s, err := convert(t, summed(databaseOf(t, 4<<10, contents{"key": keys, "meta": nil})), 0)
	if l := s.Largest; err != nil || l.PairBytes != 1000 || l.RevisionBytes != 1500 || l.RevisionPuts != 5 {
		t.Errorf("got %+v, %v", l, err)
	}
}

func TestAnImportNamesWhatASnapshotLacks(t *testing.T) {
	for _, c := range []struct {
		version string
		quota   int64
		want    string
	}{{"3.5.0", 0, "--enable-v2"}, {"3.6.0", 0, ""}, {"3.6.0", 4 << 10, "its quota was higher"}, {"", 4 << 10, ""}} {
		file := summed(databaseOf(t, 4<<10, contents{
			"key":     nil,
			"meta":    nil,
			"cluster": {"clusterVersion": []byte(c.version)},
		}))
		_, s, err := convert(t, file, c.quota)
		if err != nil || len(s.Notes) != min(len(c.want), 1) || !strings.Contains(strings.Join(s.Notes, ""), c.want) {
			t.Errorf("%+v: %q, %v", c, s.Notes, err)
		}
	}
}
