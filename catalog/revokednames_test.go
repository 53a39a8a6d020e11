package catalog

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"go.etcd.io/bbolt"

	"flotilla/internal/format/level"
	"flotilla/raft/wire"
)

func revokedName(name string, at uint64) Revocation {
	return Revocation{Kind: RevokedKeyspace, Name: name, At: at, Until: 2_100_000_000}
}

// pastTenants returns the sorted revocations of n tenants that have left at random times of a year.
func pastTenants(n int, name func(int) string) []Revocation {
	list := make([]Revocation, n)
	for i := range list {
		list[i] = revokedName(name(i), 1_800_000_000+rand.Uint64N(365*24*60*60))
	}
	slices.SortFunc(list, Revocation.Compare)
	return list
}

func numbered(i int) string { return fmt.Sprintf("tenant-%05d", i) }

// at04With returns a catalog at level 4 whose revocations are list, as version 0.4 stores them.
func at04With(t *testing.T, list []Revocation) (*Catalog, string) {
	c, path := bootstrapped(t)
	apply(t, c, 1, RaiseLevel{To: level.Numbered, Founders: nodes(1, 2, 3)})
	must(t, c.change("fill", func(v View) (View, error) {
		(&pendingView{View: &v}).putClusterAccess(Access{Revoked: list})
		return v, nil
	}))
	return c, path
}

var finalize = RaiseLevel{To: level.Version05, Founders: nodes(1, 2, 3)}

func TestFinalizingMakesRoomInAFullList(t *testing.T) {
	full := pastTenants(MaxRevocations, numbered)
	c, path := at04With(t, full)
	must(t, c.Close())
	c = open(t, path, Options{})
	leaked, tenant := Revocation{Kind: RevokedSerial, Name: "1f", Until: 1 << 40}, revokedName("z", 5)
	refused := Result{RefusedInvalid, MaxRevocations}
	// as at a node of version 0.4
	wantResults(t, apply(t, c, 1, Revoke{leaked}, Revoke{tenant}), refused, refused)
	wantOutcomes(t, apply(t, c, 1, finalize, Revoke{leaked}, Revoke{tenant}), Done, Done, Done)
	v := c.View()
	if !slices.Equal(v.Revocations(), append(full, tenant, leaked)) || v.Usage(time.Unix(0, 0)).Revocations.Used != 1 {
		t.Errorf("%d revocations, which use %+v", len(v.Revocations()), v.Usage(time.Unix(0, 0)))
	}

	before := c.mu.db.Stats()
	apply(t, c, 1, Revoke{revokedName(numbered(5000)+"a", 5)})
	after := c.mu.db.Stats()
	if pages := after.TxStats.GetPageCount() - before.TxStats.GetPageCount(); pages > 8 {
		t.Errorf("one more name has written %d pages of the file", pages)
	}

	n := testing.AllocsPerRun(10, func() { c.View().FindRevocation(RevokedKeyspace, "tenant-09000") })
	if n > 0 {
		t.Errorf("a lookup makes %v allocations", n)
	}
	wantRoundTrips(t, c, path)
}

// The list of version 0.4 is the model.
func TestRevokedNamesBehaveAsTheList(t *testing.T) {
	const names = 3 * namesPerPage
	model, _ := at04With(t, pastTenants(2*namesPerPage, numbered))
	c, path := at04With(t, model.View().Revocations())
	apply(t, c, 1, finalize)
	for round := range uint64(8) {
		var changes []Change
		for range 60 {
			r := revokedName(numbered(rand.IntN(names)), 1_800_000_000+round*revocationMargin+rand.Uint64N(100))
			switch rand.IntN(5) {
			case 0:
				changes = append(changes, Unrevoke{r.Kind, r.Name})
				continue
			case 1:
				r.Until = r.At
			case 2:
				r.Node, r.Origin, r.Note = wire.NodeID(rand.IntN(2)), rand.Uint64(), strings.Repeat(
					"n", rand.IntN(MaxRevocationNote+1),
				)
			}
			changes = append(changes, Revoke{r})
		}

		want := apply(t, model, 1, changes...)
		for i, got := range apply(t, c, 1, changes...) {
			if got.Outcome != want[i].Outcome {
				t.Fatalf("%+v: %v, want %v", changes[i], got.Outcome, want[i].Outcome)
			}
		}
		if got, want := c.View().Revocations(), model.View().Revocations(); !slices.Equal(got, want) {
			t.Fatal(cmp.Diff(want, got))
		}
	}

	for i := range names {
		got, found := c.View().FindRevocation(RevokedKeyspace, numbered(i))
		want, wanted := model.View().FindRevocation(RevokedKeyspace, numbered(i))
		if got != want || found != wanted {
			t.Errorf("%+v, want %+v", got, want)
		}
	}

	wantRoundTrips(t, c, path)
	c = open(t, path, Options{})
	apply(t, c, 1, Revoke{Revocation{Kind: RevokedSerial, Name: "1", At: 1 << 40, Until: 1 << 40}})
	if left := c.View().ClusterAccess().RevokedNames; left != nil {
		t.Errorf("%d pages outlast their certificates", len(left))
	}
	wantRoundTrips(t, c, path)
}

// docs/reference/limits.md states these sizes. Pages that have just split are half full, which is
// the worst case.
func TestBytesOfAPastTenant(t *testing.T) {
	const n = namesPerPage / 2
	longest := func(i int) string { return fmt.Sprintf("%x", sha256.Sum256([]byte{byte(i)}))[:maxName] }
	got := packNames(pastTenants(n, longest)).Bytes()
	if got > n*(maxName+10) || maxRevokedNamesBytes/(maxName+10) < 50_000 {
		t.Errorf("%d of the longest names take %d bytes", n, got)
	}
	if got := packNames(pastTenants(n, numbered)).Bytes(); got > n*8 {
		t.Errorf("%d numbered names take %d bytes", n, got)
	}

	largest := pastTenants(namesPerPage, longest)
	for i := range largest {
		r := &largest[i]
		r.At, r.Until, r.Node, r.Origin, r.Note = uint64(i%2)*wire.MaxNumber, wire.MaxNumber, wire.MaxNodeID, ^uint64(i), strings.Repeat(
			"n", MaxRevocationNote,
		)
	}

	pages := packNames(largest)
	if len(pages[0]) > maxPageBytes || !slices.Equal(slices.Collect(pages.All()), largest) {
		t.Errorf("the largest page has %d bytes, or is read differently", len(pages[0]))
	}
}

func TestRevokedNamesAreBounded(t *testing.T) {
	const limit = maxRevokedNamesBytes + revokedNamesReserve
	page := packNames(pastTenants(namesPerPage, numbered))
	v := View{
		Groups:    []Group{{Access: Access{RevokedNames: slices.Repeat(page, limit/page.Bytes()+1)}}},
		Upgraded:  true,
		Finalized: level.Version05,
	}
	d := &pendingView{View: &v}
	wantResults(t, []Result{Revoke{revokedName("new", 1)}.apply(d, 1)}, Result{RefusedInvalid, limit})
	wantOutcomes(t, []Result{
		Revoke{revokedName(numbered(1), 1_900_000_000)}.apply(d, 1),
		Revoke{Revocation{Kind: RevokedSerial, Name: "1"}}.apply(d, 1),
	}, Done, Done)
}

const storedPage = "\x00\x00\x00\x00\x00\x00\x00\x09" + "\x80\x02ab\x0a\x09\x00\x00\x00" + "\x01\x01c\x01" +
	"\x80\x01d\x00\x0a\x03\x07\x01n"

func TestStoredRevokedNames(t *testing.T) {
	list := []Revocation{
		{RevokedKeyspace, "ab", 5, 9, 0, "", 0},
		{RevokedKeyspace, "ac", 4, 9, 0, "", 0},
		{RevokedKeyspace, "d", 4, 10, 3, "n", 7},
	}
	got := string(codec.Marshal(&Access{RevokedNames: packNames(list)}))
	if got != "\x97\xc2\x90\xc2\x90\x90\x90\x91\xc4\x1e"+storedPage {
		t.Errorf("they are written as %q", got)
	}

	for name, pages := range map[string]RevokedNames{
		"twice":        {storedPage, storedPage},
		"cut":          {storedPage[:len(storedPage)-1]},
		"no entry":     {storedPage[:pageHeaderBytes]},
		"no name":      packNames([]Revocation{revokedName("-", 1)}),
		"wrong expiry": {"\x01" + storedPage[1:]},
	} {
		if pages.validate() == nil {
			t.Errorf("%s is valid", name)
		}
	}
	if validClusterAccess(
		&View{Upgraded: true, Finalized: level.Numbered},
		Access{RevokedNames: packNames(list)},
	) == nil {
		t.Error("version 0.4 would be given pages")
	}
}

func FuzzRevokedNames(f *testing.F) {
	f.Add(storedPage)
	f.Add(storedPage[:12] + strings.Repeat("\xff", 300))
	f.Fuzz(func(t *testing.T, page string) {
		pages := RevokedNames{page}
		valid := pages.validate() == nil
		pages.withoutExpired(1 << 40)
		for r := range pages.All() {
			if got, _ := pages.find(r.Name); valid && got != r {
				t.Errorf("%+v is found as %+v", r, got)
			}
		}
	})
}

// A page that has gone unnoticed would let past tenants in.
func TestPagesOfDifferentTimes(t *testing.T) {
	c, path := at04With(t, pastTenants(namesPerPage+1, numbered))
	apply(t, c, 1, finalize)
	must(t, c.Close())
	file, err := os.ReadFile(path)
	must(t, err)
	first, older := numbered(0), encodePage(pastTenants(1, numbered))
	changes := map[string]func(*bbolt.Tx) error{
		"outdated": func(tx *bbolt.Tx) error {
			return tx.Bucket(pagedTables[0].bucket).Put([]byte(first), frame(first, []byte(older)))
		},
		"lost":     func(tx *bbolt.Tx) error { return tx.Bucket(pagedTables[0].bucket).Delete([]byte(first)) },
		"all lost": func(tx *bbolt.Tx) error { return tx.DeleteBucket(pagedTables[0].bucket) },
		"no seal":  func(tx *bbolt.Tx) error { return tx.Bucket(bucketName).Delete([]byte(keyPagesSeal)) },
	}
	for _, name := range slices.Sorted(maps.Keys(changes)) {
		_, err := openImage(t, edit(t, file, func(b *bbolt.Bucket) { must(t, changes[name](b.Tx())) }))
		if !isCorruption(err) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// This measures the claim in the comment of MaxState, by one large row of each table.
func TestFullTablesFitAJoiner(t *testing.T) {
	name := strings.Repeat("n", maxName)
	text := strings.Repeat("t", 260)
	members := nodes(1001, 1002, 1003, 1004, 1005, 1006, 1007, 1008, 1009)
	g := Group{
		ID:       1 << 40,
		Kind:     KeyspaceKind,
		Name:     name,
		Voters:   members,
		Learners: members,
		Leader:   1001,
		Tenant:   1 << 63,
	}.Founded()
	g.Since, g.Settings.LeaderZones = slices.Repeat([]Since{{1001, 1 << 40}}, 18), slices.Repeat(
		[]string{name}, MaxLeaderZones,
	)
	r := Revocation{RevokedForeign, name + "n", 1 << 33, 1 << 33, 0, name[:MaxRevocationNote], 1 << 63}
	size := func(rows int, row any) int { return rows * len(codec.Marshal(row)) }
	all := size(maxGroups, &g) + size(maxNodes, &Node{Addr: text, HTTP: text, Version: name, Zone: name}) +
		size(MaxRevocations, &r) +
		size(maxMissing, &Missing{name, name, strings.Repeat("h", maxMissingValue)}) + maxFormerNames*(maxName+2) +
		MaxTrustBytes + maxRevokedNamesBytes + revokedNamesReserve
	if all > maxShared/2 {
		t.Errorf("%d bytes", all)
	}
}
