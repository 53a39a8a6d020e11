package catalog

import (
	"bytes"
	"fmt"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"flotilla/raft/wire"
)

func wantOutcomes(t *testing.T, got []Result, want ...Outcome) {
	t.Helper()
	for i, r := range got {
		if r.Outcome != want[i] {
			t.Errorf("command %d: %v, want %v", i, r.Outcome, want[i])
		}
	}
}

func TestAccessIsKeptWithItsKeyspaceAndEndsWithIt(t *testing.T) {
	c, path := bootstrapped(t)
	wantAccess := func(id wire.GroupID, want Access) {
		t.Helper()
		if g, _ := c.View().FindGroup(id); !g.Access.Equal(want) || c.View().IsOpen(id) != want.Open {
			t.Errorf("group %d has %+v, want %+v", id, g.Access, want)
		}
		wantRoundTrips(t, c, path)
		c = open(t, path, Options{})
	}
	wantOutcomes(
		t,
		apply(t, c, 1, keyspace("a"), SetOpen{3, true}, Upgrade{Seen: nodes(1, 2, 3)}, SetOpen{1, true}),
		Done,
		RefusedInvalid,
		Done,
		RefusedUnknown,
	)
	wantOutcomes(
		t,
		apply(t, c, 1, Trust{3, []Authority{"y", "x", "y"}}, Trust{3, []Authority{"x"}}, SetOpen{3, true}),
		Done,
		Unchanged,
		Done,
	)
	apply(t, c, 1, PlaceGroup{ID: 3, Voters: nodes(2)})
	wantAccess(3, Access{Open: true, Authorities: []Authority{"x", "y"}})
	apply(t, c, 1, Distrust{3, [][32]byte{Authority("x").Fingerprint()}}, SetOpen{3, false})
	wantAccess(3, Access{Authorities: []Authority{"y"}})
	wantOutcomes(
		t,
		apply(t, c, 1, DeleteGroup{ID: 3}, keyspace("a"), Trust{3, []Authority{"late"}}),
		Done,
		Done,
		RefusedUnknown,
	)
	wantAccess(4, Access{})
	wantOutcomes(
		t,
		apply(t, c, 1, Trust{4, []Authority{"x", "y"}}, Distrust{ID: 4}, Distrust{ID: 4}),
		Done,
		Done,
		Unchanged,
	)
	wantAccess(4, Access{})
}

func TestTrustIsBounded(t *testing.T) {
	c, _ := bootstrapped(t)
	var atLimit []Authority
	for i := range MaxAuthorities {
		atLimit = append(atLimit, Authority(fmt.Sprintf("%*d", MaxAuthorityBytes, i)))
	}

	const fit = MaxTrustBytes / MaxAuthorities / MaxAuthorityBytes
	changes := []Change{Upgrade{Seen: nodes(1, 2, 3)}, keyspace("last")}
	for i := range wire.GroupID(fit) {
		changes = append(changes, keyspace(fmt.Sprint("k", uint64(i))), Trust{4 + i, atLimit})
	}

	apply(t, c, 1, changes...)
	wantResults(
		t,
		apply(t, c, 1, Trust{4, []Authority{"x"}}, Trust{3, []Authority{"x"}}),
		Result{RefusedInvalid, MaxAuthorities},
		Result{RefusedInvalid, MaxTrustBytes},
	)
	wantOutcomes(t, apply(t, c, 1, DeleteGroup{ID: 4}, Trust{3, atLimit}), Done, Done)
	if _, err := ReadShared(c.View().AppendShared(nil)); err != nil {
		t.Errorf("a joiner cannot be told a full catalog: %v", err)
	}

	for _, a := range []Authority{"", Authority(strings.Repeat("x", MaxAuthorityBytes+1))} {
		if _, err := Encode(Trust{3, []Authority{a}}); err == nil {
			t.Errorf("a CA of %d bytes was encoded", len(a))
		}
	}
}

func TestStoredAccess(t *testing.T) {
	for stored, want := range map[string]Change{
		"\x94\x01\x17\x03\x91\xc4\x01x": Trust{3, []Authority{"x"}},
		"\x94\x01\x18\x03\x90":          Distrust{ID: 3},
		"\x94\x01\x19\x03\xc3":          SetOpen{3, true},
	} {
		got, err := ParseChange([]byte(stored))
		if written := want.Append(nil); err != nil || !cmp.Equal(got, want) || string(written) != stored {
			t.Errorf("%q is read as %+v, %v, and written as %q", stored, got, err, written)
		}
	}
	record := codec.Marshal(&Group{Name: "a", Access: Access{Open: true, Authorities: []Authority{"x"}}})
	if !bytes.HasSuffix(record, []byte("\xa1a\xc2\x92\xc3\x91\xc4\x01x")) {
		t.Errorf("a group is written as %q", record)
	}
}
