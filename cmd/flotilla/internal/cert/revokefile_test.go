package cert

import (
	"encoding/pem"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"flotilla/catalog"
	"flotilla/internal/testutil/testenv"
	"flotilla/quictransport/pki"
)

// issueForShop returns a new certificate for the keyspace shop, in PEM.
func issueForShop(t *testing.T, ca *pki.Authority) string {
	b, err := ca.IssueClientWithRights("a", pki.Rights{Scope: pki.ScopeKeyspace, Keyspace: "shop"}, time.Hour)
	testenv.Must(t, err)
	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: b.Certificate.Raw}))
}

func saveAsArgs(t *testing.T, text string) []string {
	path := filepath.Join(t.TempDir(), "leaked.pem")
	testenv.Must(t, os.WriteFile(path, []byte(text), 0o600))
	return []string{path}
}

func TestAFileIsRevokedWholeOrRefused(t *testing.T) {
	ca, err := pki.CreateCA("a")
	testenv.Must(t, err)
	stranger, err := pki.CreateCA("b")
	testenv.Must(t, err)
	one, two := issueForShop(t, ca), issueForShop(t, ca)
	indent := strings.NewReplacer("\n", "\n  ", "-----BEGIN", "  -----BEGIN").Replace
	for name, x := range map[string]struct{ file, refusal string }{
		"indented":            {indent(one), ""},
		"with its CA":         {strings.TrimSpace(one) + string(ca.PEM()), ""},
		"no final newline":    {one + strings.TrimSpace(two) + one, "found 3"},
		"the second indented": {one + indent(two), "found 2"},
		"the second cut":      {one + two[:200], "damaged"},
		"with another CA":     {one + string(stranger.PEM()), "cannot be revoked"},
	} {
		_, err := ReadRevocations(saveAsArgs(t, x.file))
		if (err == nil) != (x.refusal == "") || (err != nil && !strings.Contains(err.Error(), x.refusal)) {
			t.Errorf("%s: got %v, want %q", name, err, x.refusal)
		}
	}
}

func TestUnrevokingFailsIfTheCertificateStaysRevoked(t *testing.T) {
	ca, err := pki.CreateCA("a")
	testenv.Must(t, err)
	args := saveAsArgs(t, issueForShop(t, ca))
	undone, err := ReadRevocations(args)
	testenv.Must(t, err)
	testenv.Must(t, checkNoneStaysRevoked(undone, args, undone))

	all := catalog.Revocation{Kind: catalog.RevokedKeyspace, Name: "shop", At: uint64(time.Now().Unix()) + 1}
	if checkNoneStaysRevoked([]catalog.Revocation{all, undone[0]}, args, undone) == nil {
		t.Error("the revocation of the keyspace is overlooked")
	}
}
