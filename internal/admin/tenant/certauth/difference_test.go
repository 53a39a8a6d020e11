package certauth

import (
	"slices"
	"testing"
	"time"

	"flotilla/catalog"
)

func TestEachChangeOfAccessHasItsEffect(t *testing.T) {
	closed := catalog.Access{Suspended: true, Authorities: []catalog.Authority{"a", "b"}}
	open := catalog.Access{
		Open:        true,
		Authorities: []catalog.Authority{"b", "c", "a"},
		Issuers:     []catalog.Issuer{{Cluster: "east", CA: "d"}},
	}
	widening := Difference{
		{Subject: Suspension, Effect: Widens},
		{Subject: Openness, Effect: Widens},
		{Subject: TrustedIssuer, Effect: Widens, CA: "d", Cluster: "east"},
		{Subject: TrustedCA, Effect: Widens, CA: "c"},
	}
	if got := CompareAccess(closed, open); !slices.Equal(got, widening) {
		t.Errorf("widening: %+v", got)
	}
	if got := CompareAccess(open, closed); len(got) != 4 || !slices.Equal(got.That(Restricts), got) {
		t.Errorf("restricting: %+v", got)
	}
	if got := CompareAccess(open, open); len(got) > 0 {
		t.Errorf("no change: %+v", got)
	}
}

func TestRestrictedAccessAdmitsOnlyWhomBothAdmit(t *testing.T) {
	east, west := catalog.Issuer{Cluster: "east", CA: "d"}, catalog.Issuer{Cluster: "west", CA: "d"}
	a := catalog.Access{Open: true, Authorities: []catalog.Authority{"a", "b"}, Issuers: []catalog.Issuer{east}}
	b := catalog.Access{Suspended: true, Authorities: []catalog.Authority{"b", "c"}, Issuers: []catalog.Issuer{west}}
	want := catalog.Access{Suspended: true, Authorities: []catalog.Authority{"b"}}
	for _, got := range []catalog.Access{Restricted(a, b), Restricted(b, a)} {
		if d := CompareAccess(want, got); len(d) > 0 {
			t.Errorf("the result differs by %+v", d)
		}
	}
	if a.Authorities[0] != "a" || a.Issuers[0] != east {
		t.Errorf("the argument has become %+v", a)
	}
}

func TestWhichRevocationsDiffer(t *testing.T) {
	soon := uint64(time.Now().Add(time.Hour).Unix())
	serial := func(at, until uint64) []catalog.Revocation {
		return []catalog.Revocation{{Kind: catalog.RevokedSerial, Name: "1f", At: at, Until: until}}
	}
	keyspace := func(at uint64) []catalog.Revocation {
		return []catalog.Revocation{{Kind: catalog.RevokedKeyspace, Name: "a", At: at, Until: soon}}
	}
	record := []catalog.Revocation{{Kind: catalog.RevokedForeign, Name: caPrefix + "00", Until: soon}}
	for name, c := range map[string]struct {
		from, to []catalog.Revocation
		want     []Effect
	}{
		"new":                       {nil, serial(1, soon), []Effect{Restricts}},
		"ended":                     {serial(1, soon), nil, []Effect{Widens}},
		"expired":                   {nil, serial(1, 2), nil},
		"longer":                    {serial(1, soon), serial(1, soon+1), []Effect{Restricts}},
		"shorter":                   {serial(1, soon+1), serial(1, soon), nil},
		"a serial, revoked later":   {serial(1, soon), serial(2, soon), nil},
		"a keyspace, revoked later": {keyspace(1), keyspace(2), []Effect{Restricts}},
		"a keyspace, revoked first": {keyspace(2), keyspace(1), nil},
		"a new record":              {nil, record, nil},
		"an ended record":           {record, nil, nil},
	} {
		var got []Effect
		for change := range CompareRevocations(c.from, c.to) {
			got = append(got, change.Effect)
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: the effects are %v, want %v", name, got, c.want)
		}
	}
}
