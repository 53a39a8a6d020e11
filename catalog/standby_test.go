package catalog

import (
	"testing"

	"flotilla/internal/format/level"
)

func TestStandbyAndIssuersAreStoredFromLevel5(t *testing.T) {
	c, path := bootstrapped(t)
	first := Standby{
		Of:          []string{"https://a:2379"},
		Credentials: "/a",
		Keyspaces:   []string{"prod-*"},
		Except:      []string{"prod-?"},
		HistoryHash: 1 << 63,
	}
	declare := SetStandby{Standby: first}
	issuers := SetIssuers{3, []Issuer{{Cluster: "a", CA: "one"}, {Cluster: "a", CA: "two"}}}
	wantOutcomes(
		t,
		apply(t, c, 1, declare, RaiseLevel{To: level.Version05, Founders: nodes(1, 2, 3)}, declare, declare),
		RefusedInvalid,
		Done,
		Done,
		Unchanged,
	)
	late := SetStandby{Standby: Standby{Of: []string{"b"}}}
	malformed := SetStandby{first, Standby{Of: []string{"b"}, Except: []string{"["}}}
	wantOutcomes(t, apply(t, c, 1, late, malformed), RefusedVersion, RefusedInvalid)
	for name, want := range map[string]bool{"prod-eu": true, "prod-1": false, "staging": false} {
		if got := c.View().Standby().Covers(name); got != want {
			t.Errorf("it covers %s: %t", name, got)
		}
	}

	apply(t, c, 1, RegisterNode{ID: 1, Generation: 5, Addr: "a:1"}, keyspace("a"))
	wantOutcomes(
		t,
		apply(t, c, 1, issuers, SetIssuers{ID: 0}, Distrust{3, [][32]byte{Authority("one").Fingerprint()}}),
		Done,
		RefusedUnknown,
		Done,
	)
	if got := c.View().Issuers("a"); len(got) != 1 || got[0].CA != "two" || c.View().Issuers("b") != nil {
		t.Errorf("the issuers are %v", got)
	}

	copied := Revocation{Kind: RevokedSerial, Name: "1f", Origin: 7}
	own := Revocation{Kind: RevokedSerial, Name: "1f"}
	wantOutcomes(t, apply(t, c, 1, Revoke{copied}, Revoke{own}, Revoke{copied}), Done, Done, Unchanged)
	apply(t, c, 1, Revoke{Revocation{Kind: RevokedSerial, Name: "2f", Origin: 1 << 63}})
	wantRoundTrips(t, c, path)
}
