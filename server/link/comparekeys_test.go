package link

import (
	"cmp"
	"context"
	"errors"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"flotilla/internal/format/mvccwire"
)

func TestCompareNamesTheFirstDifference(t *testing.T) {
	type page = []*mvccpb.KeyValue
	a := &mvccpb.KeyValue{Key: []byte("a")}
	b := &mvccpb.KeyValue{Key: []byte("b\x1b")}
	c := &mvccpb.KeyValue{Key: []byte("c")}
	for _, test := range []struct {
		kind         string
		ours, theirs page
	}{
		{"missing", page{a}, page{a, b}},
		{"missing", page{a, c}, page{a, b, c}},
		{"extra", page{a, b}, page{a}},
		{"extra", page{b, c}, page{c}},
		{"value", page{b, c}, page{{Key: b.Key, Value: []byte("secret")}}},
		{"revisions", page{b}, page{{Key: b.Key, CreateRevision: 1}}},
		{"revisions", page{b}, page{{Key: b.Key, ModRevision: 1}}},
		{"revisions", page{b}, page{{Key: b.Key, Version: 1}}},
		{"lease", page{b}, page{{Key: b.Key, Lease: 1}}},
	} {
		d := firstDifference(test.ours, test.theirs)
		if d == nil || d.Kind != test.kind || !strings.Contains(d.Detail, `"b\x1b"`) ||
			strings.Contains(d.Detail, "secret") {
			t.Errorf("%v: got %+v", test, d)
		}
	}

	type grants = map[string][]string
	for want, theirs := range map[string]grants{
		`"a" exists at the source`:   {"a": nil},
		`"b" exists in the keyspace`: {"c": nil},
		`"b" is granted`:             {"b": {"root"}},
	} {
		d := cmp.Or(grantsDifference("user", grants{"b": nil}, theirs), &Difference{})
		if !strings.Contains(d.Detail, want) {
			t.Errorf("got %q, want %q", d.Detail, want)
		}
	}
}

func TestCompareIgnoresADifferenceThatShowsOnce(t *testing.T) {
	for _, second := range []error{nil, mvccwire.ErrCompacted} {
		reads := 0
		d, err := (&comparer{r: &runner{}}).confirmed(t.Context(), func(context.Context) (*Difference, error) {
			reads++
			if reads == 1 {
				return &Difference{Kind: "extra"}, nil
			}
			return nil, second
		})
		if d != nil || !errors.Is(err, cmp.Or(second, errRaced)) {
			t.Errorf("got %v, %v", d, err)
		}
	}
}
