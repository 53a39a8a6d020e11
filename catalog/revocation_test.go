package catalog

import (
	"fmt"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

func TestRevocationsAreKeptUntilTheirCertificatesEnd(t *testing.T) {
	c, path := bootstrapped(t)
	serial := Revocation{Kind: RevokedSerial, Name: "1f", At: 10, Until: 100, Note: "all"}
	tenant := Revocation{Kind: RevokedKeyspace, Name: "a", At: 10, Until: 1e6}
	want := func(list ...Revocation) {
		t.Helper()
		wantRoundTrips(t, c, path)
		c = open(t, path, Options{})
		if diff := cmp.Diff(list, c.View().Revocations()); diff != "" {
			t.Error(diff)
		}
	}
	wantOutcomes(
		t,
		apply(
			t,
			c,
			1,
			Revoke{serial},
			Upgrade{Seen: nodes(1, 2, 3)},
			Revoke{serial},
			Revoke{serial},
			Revoke{tenant},
			Revoke{Revocation{Kind: RevokedSerial, Name: "01F"}},
		),
		RefusedInvalid,
		Done,
		Done,
		Unchanged,
		Done,
		RefusedInvalid,
	)
	// it was delayed, and must not revoke less
	apply(t, c, 1, Revoke{Revocation{Kind: RevokedKeyspace, Name: "a", At: 5, Until: 6}})
	want(tenant, serial)
	tenant.At = serial.Until + revocationMargin
	apply(t, c, 1, Revoke{tenant})
	want(tenant, serial)
	tenant.At++
	apply(t, c, 1, Revoke{tenant})
	want(tenant)
	wantOutcomes(t, apply(t, c, 1, Unrevoke{RevokedSerial, "a"}, Unrevoke{RevokedKeyspace, "a"}), Unchanged, Done)
	want()
}

func TestDeletedNamesAreRememberedUntilTheyAreRevoked(t *testing.T) {
	c, path := bootstrapped(t)
	apply(
		t,
		c,
		1,
		keyspace("early"),
		keyspace("a"),
		keyspace("b"),
		DeleteGroup{ID: 3},
		Upgrade{Seen: nodes(1, 2, 3)},
		SetSuspended{4, true},
	)
	if v := c.View(); !v.IsSuspended(4) || v.IsSuspended(5) {
		t.Errorf("suspended: %v and %v", v.IsSuspended(4), v.IsSuspended(5))
	}

	apply(t, c, 1, DeleteGroup{ID: 4}, DeleteGroup{ID: 5}, Revoke{Revocation{Kind: RevokedKeyspace, Name: "b"}})
	wantRoundTrips(t, c, path)
	// version 0.2 may have applied the first deletion too
	for name, want := range map[string]bool{"early": false, "a": true, "b": false} {
		if got := c.View().HadTenant(name); got != want {
			t.Errorf("%s: %v", name, got)
		}
	}
}

func TestRevocationsAndNamesAreBounded(t *testing.T) {
	c, _ := bootstrapped(t)
	apply(t, c, 1, Upgrade{Seen: nodes(1, 2, 3)}, keyspace("last"))
	v := *c.View()
	var a Access
	for i := range MaxRevocations {
		a.Revoked = append(a.Revoked, Revocation{
			RevokedForeign,
			fmt.Sprintf("%064x", i),
			1 << 33,
			1 << 33,
			0,
			strings.Repeat("x", MaxRevocationNote),
			1 << 63,
		})
	}

	for i := range maxFormerNames {
		a.Former = append(a.Former, fmt.Sprintf("%063d", i))
	}
	d := &pendingView{View: &v}
	d.putClusterAccess(a)
	one := Revoke{Revocation{Kind: RevokedSerial, Name: "1"}}
	wantResults(t, []Result{one.apply(d, 1)}, Result{RefusedInvalid, MaxRevocations})
	(DeleteGroup{ID: 3}).apply(d, 1)
	if !v.HadTenant("last") || v.HadTenant(a.Former[0]) {
		t.Error("the oldest name has not made space for the latest")
	}

	shared := v.AppendShared(nil)
	if _, err := ReadShared(shared); err != nil || len(shared) > maxOldShared-maxOldShared/5-MaxTrustBytes {
		t.Errorf("with all groups and CAs, a joiner cannot be told these %d bytes: %v", len(shared), err)
	}
}

func TestStoredRevocations(t *testing.T) {
	for stored, want := range map[string]Change{
		"\x93\x01\x1c\x96\xa6serial\xa21f\x01\x02\x03\xa1n": Revoke{Revocation{RevokedSerial, "1f", 1, 2, 3, "n", 0}},
		"\x94\x01\x1d\xa8keyspace\xa1a":                     Unrevoke{RevokedKeyspace, "a"},
		"\x94\x01\x1e\x03\xc3":                              SetSuspended{3, true},
	} {
		got, err := ParseChange([]byte(stored))
		if written := want.Append(nil); err != nil || !cmp.Equal(got, want) || string(written) != stored {
			t.Errorf("%q is read as %+v, %v, and written as %q", stored, got, err, written)
		}
	}
	got := string(codec.Marshal(&Access{Former: []string{"a"}}))
	if got != "\x95\xc2\x90\xc2\x90\x91\xc4\x01a" {
		t.Errorf("an access is written as %q", got)
	}
}
