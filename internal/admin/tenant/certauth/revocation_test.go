package certauth

import (
	"context"
	"crypto/x509"
	"errors"
	"math/big"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/catalog"
	"flotilla/internal/format/level"
	"flotilla/internal/testutil/testenv"
	"flotilla/quictransport/pki"
)

func viewWith(list ...catalog.Revocation) *catalog.View {
	return &catalog.View{Groups: []catalog.Group{{Access: catalog.Access{Revoked: list}}}}
}

// finalizedWith returns the view of a cluster at the minimum serving level that has revoked list.
func finalizedWith(t *testing.T, list ...catalog.Revocation) *catalog.View {
	v := catalog.View{Groups: []catalog.Group{{}}, Upgraded: true, Finalized: level.MinServing}
	var commands []catalog.Command
	for _, r := range list {
		commands = append(commands, catalog.Command{Index: 1, Data: catalog.Revoke{Revocation: r}.Append(nil)})
	}
	v, _, err := v.After(1, commands)
	testenv.Must(t, err)
	return &v
}

func TestOnlyFlotillasOwnCertificatesCountAsIssuedAnHourLater(t *testing.T) {
	ca, err := pki.CreateCA("c")
	testenv.Must(t, err)
	b, err := ca.IssueClientWithRights("c", pki.Rights{Scope: pki.ScopeKeyspace, Keyspace: "a"}, time.Hour)
	testenv.Must(t, err)
	at := uint64(time.Now().Add(-time.Minute).Unix())
	view := finalizedWith(t, catalog.Revocation{Kind: catalog.RevokedKeyspace, Name: "a", At: at, Until: 1 << 40})
	if err := CheckRevoked(view, b.Certificate); err != nil {
		t.Errorf("a certificate from after the revocation: %v", err)
	}

	// Another CA's template may have flotilla's usage beside clientAuth.
	other := *b.Certificate
	other.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}
	if err := CheckRevoked(view, &other); err == nil || !strings.Contains(err.Error(), "backdated") {
		t.Errorf("a certificate of another CA that is valid from before the revocation: %v", err)
	}
}

func TestAbridgedListKeepsWhatIsInUse(t *testing.T) {
	list := make([]catalog.Revocation, catalog.MaxRevocations+2)
	for i := range list {
		list[i] = catalog.Revocation{Kind: catalog.RevokedKeyspace, Name: "past"}
	}
	list[0].Name, list[1].Kind, list[len(list)-1].Kind = "live", catalog.RevokedForeign, catalog.RevokedSerial
	got := Abridge(&catalog.View{Names: []catalog.Keyspace{{Name: "live"}}}, list)
	if len(got) != catalog.MaxRevocations || got[0].Name != "live" || got[1].Kind != catalog.RevokedForeign ||
		got[len(got)-1].Kind != catalog.RevokedSerial {
		t.Errorf("%d are left, from %v to %v", len(got), got[:2], got[len(got)-1])
	}
}

func TestAStandbyCopiesTheNewestRevocationFirst(t *testing.T) {
	past := catalog.Revocation{Kind: catalog.RevokedKeyspace, Name: "past", At: 1, Until: 1 << 40, Origin: 7}
	leaked := catalog.Revocation{Kind: catalog.RevokedSerial, Name: "1f", At: 2, Until: 1 << 40, Origin: 7}
	m := Mirror{
		Source:      7,
		Self:        9,
		Revocations: []catalog.Revocation{past, leaked},
		Copies:      func(string) bool { return true },
		Reserved:    []string{"past"},
	}
	got, others := m.Changes(finalizedWith(t))
	if !slices.Equal(got, []catalog.Revocation{leaked, past}) || others != nil {
		t.Errorf("the changes are %+v and %+v", got, others)
	}
	if got, others := m.Changes(finalizedWith(t, past, leaked)); got != nil || others != nil {
		t.Errorf("afterwards they are %+v and %+v", got, others)
	}
}

// The one allocation is the name in the unpacked list.
func TestAPastTenantCostsAStandbyOneAllocation(t *testing.T) {
	const tenants = 200
	m := Mirror{Source: 7, Self: 9, Copies: func(string) bool { return true }}
	for i := range tenants {
		name := "past-" + strconv.Itoa(i)
		m.Revocations = append(m.Revocations, catalog.Revocation{
			Kind:   catalog.RevokedKeyspace,
			Name:   name,
			Until:  1 << 40,
			Origin: 7,
		})
		m.Reserved = append(m.Reserved, name)
	}

	v := finalizedWith(t, m.Revocations...)
	if n := testing.AllocsPerRun(1, func() { m.Changes(v) }); n > tenants*3/2 {
		t.Errorf("a pass makes %v allocations for %d past tenants", n, tenants)
	}

	m.Revocations = m.Revocations[1:]
	want := catalog.Unrevoke{Kind: catalog.RevokedKeyspace, Name: "past-0"}
	if _, got := m.Changes(v); len(got) != 2 || got[1] != want {
		t.Errorf("the changes are %+v; want a record of the name, and %+v", got, want)
	}
}

func TestARevocationHitsOnlyItsCertificates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca, _ := pki.CreateCA("test")
		issue := func(keyspace string) *x509.Certificate {
			b, err := ca.IssueClientWithRights(
				"test", pki.Rights{Scope: pki.ScopeKeyspace, Keyspace: keyspace}, time.Hour,
			)
			if err != nil {
				t.Fatal(err)
			}
			return b.Certificate
		}
		old := issue("a")
		other := issue("b")
		byName := catalog.Revocation{Kind: catalog.RevokedKeyspace, Name: "a", At: uint64(time.Now().Unix())}
		// it is not backdated
		otherTool := &x509.Certificate{SerialNumber: big.NewInt(7), URIs: old.URIs, NotBefore: time.Now()}
		foreign := &x509.Certificate{SerialNumber: old.SerialNumber, RawTBSCertificate: []byte("x")}
		twin := &x509.Certificate{SerialNumber: old.SerialNumber, RawTBSCertificate: []byte("y")}
		time.Sleep(time.Second)
		all := map[string]*x509.Certificate{
			"old":     old,
			"new":     issue("a"),
			"other":   other,
			"tool":    otherTool,
			"foreign": foreign,
			"twin":    twin,
			"none":    nil,
		}
		for r, hit := range map[catalog.Revocation]map[string]bool{
			RevocationOf(old):     {"old": true},
			RevocationOf(foreign): {"foreign": true},
			byName:                {"old": true, "tool": true},
		} {
			list, err := DecodeRevocations(EncodeRevocations(r))
			if err != nil || r.Validate() != nil {
				t.Fatal(r, err, r.Validate())
			}
			for name, c := range all {
				for _, v := range []*catalog.View{viewWith(list...), finalizedWith(t, list...)} {
					if err := CheckRevoked(v, c); (err != nil) != hit[name] {
						t.Errorf("%v and the certificate %q at level %d: %v", r, name, v.Level(), err)
					}
				}
			}
		}
	})
}

func TestANodeWithoutUpdatesStopsWithinTheLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var cut atomic.Bool
		var losses atomic.Int32
		c := &Contact{
			OnLoss: func() { losses.Add(1) },
			CatchUp: func(ctx context.Context) error {
				if !cut.Load() {
					return nil
				}
				<-ctx.Done()
				return errors.New("no majority")
			},
		}
		go c.Run(t.Context())
		after := func(d time.Duration, serves bool, lost int32) {
			t.Helper()
			synctest.Sleep(d)
			if (c.Err() == nil) != serves || losses.Load() != lost {
				t.Fatalf("after %v: %v, and %d losses", d, c.Err(), losses.Load())
			}
		}
		after(time.Hour, true, 0)
		cut.Store(true)
		after(DefaultLimit*3/4, true, 0)
		after(DefaultLimit/4, false, 1)
		cut.Store(false)
		after(probeTimeout+retryBackoff, true, 1)
	})
}
