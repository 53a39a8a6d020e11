package link

import (
	"cmp"
	"testing"

	"go.etcd.io/etcd/api/v3/mvccpb"
)

func TestLineage(t *testing.T) {
	kv := func(created, modified, version int64) *mvccpb.KeyValue {
		return &mvccpb.KeyValue{CreateRevision: created, ModRevision: modified, Version: version}
	}
	for _, c := range []struct {
		name         string
		ours, theirs *mvccpb.KeyValue
		compacted    int64
		restored     bool
	}{
		{"unchanged", kv(5, 9, 2), kv(5, 9, 2), 20, false},
		{"written again", kv(5, 9, 2), kv(5, 30, 3), 20, false},
		{"written a million times", kv(5, 9, 2), kv(5, 1e6+10, 1e6), 1e6, false},
		{"written in every revision", kv(5, 9, 2), kv(5, 30, 22), 20, false},
		{"written more often than revisions have passed", kv(5, 9, 2), kv(5, 30, 23), 20, true},
		{"deleted", kv(5, 9, 2), nil, 20, false},
		{"created again", kv(5, 9, 2), kv(900, 900, 1), 1000, false},
		{"older", kv(5, 9, 2), kv(5, 5, 1), 20, true},
		{"older, and written again", kv(5, 9, 2), kv(5, 30, 2), 20, true},
		{"undeleted", nil, kv(5, 5, 1), 20, true},
		{"bumped, and written again", kv(5, 9, 2), kv(5, 1e9+5, 6), 1e9, true},
		{"bumped a little, without the newest key", kv(9, 9, 1), nil, 1000, true},
	} {
		l := lineage{copyRevision: 10, compacted: c.compacted}
		var err error
		if c.theirs == nil {
			l.addMissingKey(c.ours)
		} else {
			err = l.addSourceKey(c.ours, c.theirs)
		}
		err = cmp.Or(err, l.result())
		if (err != nil) != c.restored {
			t.Errorf("%s: %v", c.name, err)
		}
	}
}
