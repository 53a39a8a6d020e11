//go:build long

package server

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/catalog"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/internal/inside"
	"flotilla/quictransport/pki"
)

// The names are long, so that they take several replies.
func TestMorePastTenantsThanOneReplyHolds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, ctx, now := startAuditedNode(t), t.Context(), uint64(time.Now().Unix())
		source := certauth.Mirror{Source: 7, Self: 9, Copies: func(string) bool { return true }}
		for i := range 12_000 {
			name := fmt.Sprintf("%.30x", sha256.Sum256(fmt.Append(nil, i)))
			source.Revocations = append(source.Revocations, catalog.Revocation{
				Kind:  catalog.RevokedKeyspace,
				Name:  name,
				At:    now,
				Until: now + 60 + uint64(i%100)*1000,
			})
		}

		last := source.Revocations[len(source.Revocations)-1]
		earlier := must[*pki.Bundle](t)(n.ca.IssueClientWithRights(
			"test", pki.Rights{Scope: pki.ScopeKeyspace, Keyspace: last.Name}, time.Hour,
		))
		orFatal(t, inside.Admin(n.Host).Mirror(ctx, source))
		time.Sleep(2 * time.Minute) // one in a hundred expires

		admin := n.dial(pki.AllRights())
		orFatal(t, admin.Revoke(ctx, catalog.Revocation{Kind: catalog.RevokedSerial, Name: "1f"}))
		got := must[[]catalog.Revocation](t)(admin.Revocations(ctx))
		want := must[[]catalog.Revocation](t)(inside.Admin(n.Host).Revocations(ctx))
		if len(got) != 11_881 || !slices.Equal(got, want) {
			t.Errorf("the client lists %d revocations, and the node %d", len(got), len(want))
		}
		wantText(t, certauth.CheckRevoked(n.Host.View(), earlier.Certificate), "were revoked")
	})
}
