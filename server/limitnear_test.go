package server

import (
	"fmt"
	"testing"
	"testing/synctest"

	"flotilla/quictransport/pki"
)

func TestStatusNamesALimitThatIsNear(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startAuditedNode(t)
		admin := n.dial(pki.AllRights())
		_, err := admin.CreateKeyspace(t.Context(), "a")
		orFatal(t, err)
		for i := range 13 {
			orFatal(t, admin.TrustAuthorities(
				t.Context(),
				"a",
				must[*pki.Authority](t)(pki.CreateCA(fmt.Sprint("ca", i))).Certificate,
			))
		}
		status, err := admin.Survey(t.Context())
		orFatal(t, err)
		wantText(t, status.Findings, "limit_near 81% of a fixed limit is used: 16 CAs that keyspace a can trust")
	})
}
