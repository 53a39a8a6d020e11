package read

import (
	"strconv"
	"testing"

	"flotilla/catalog"
	"flotilla/internal/format/level"
	"flotilla/internal/testutil/testenv"
)

func TestMomentBeforeAnUpgradeKeepsLaterRevocations(t *testing.T) {
	for revoked, want := range map[int]level.Level{
		catalog.MaxRevocations:     level.Numbered,
		catalog.MaxRevocations + 1: level.Version05,
	} {
		newest := catalog.View{Groups: []catalog.Group{{}, {ID: 1}}, Upgraded: true, Finalized: level.Version05}
		newest.Groups[1].Access.Issuers = []catalog.Issuer{{Cluster: "other"}}
		for i := range revoked - 1 {
			newest.Groups[0].Access.Revoked = append(
				newest.Groups[0].Access.Revoked,
				catalog.Revocation{Kind: catalog.RevokedSerial, Name: strconv.Itoa(100_000 + i)},
			)
		}

		tenant := catalog.Revoke{Revocation: catalog.Revocation{Kind: catalog.RevokedKeyspace, Name: "past", Origin: 7}}
		newest, _, err := newest.After(1, []catalog.Command{{Index: 1, Data: tenant.Append(nil)}})
		testenv.Must(t, err)

		v := &catalog.View{
			Groups:    []catalog.Group{newest.Groups[0], newest.Groups[1]},
			Upgraded:  true,
			Finalized: level.Numbered,
		}
		fitAccessToLevel(v, &newest)
		_, found := v.FindRevocation(catalog.RevokedKeyspace, "past")
		needed := level.OfFields(v.Groups)
		if !found || len(v.Revocations()) != revoked || v.Level() != want || needed > want {
			t.Errorf("of %d revocations %d are left, at level %d with fields of level %d",
				revoked, len(v.Revocations()), v.Level(), needed)
		}
	}
}
