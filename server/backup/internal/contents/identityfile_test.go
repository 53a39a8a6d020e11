package contents

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"filippo.io/age/armor"

	"flotilla/internal/testutil/agetest"
)

func TestFilesOfPrivateKeys(t *testing.T) {
	identity, err := agetest.NewIdentity()
	if err != nil {
		t.Fatal(err)
	}
	key, public := identity.String(), identity.Recipient().String()
	path := filepath.Join(t.TempDir(), "key.txt")
	for _, c := range []struct{ text, refusal string }{
		{"# created: today\n" + key + "\n", ""},
		{"Public key: " + public + "\n# created: today\n" + key + "\n", ""},
		{"\ufeff \"" + key + "\"\r\n", ""},
		{public, "no private key"},
		{"", "no private key"},
		{key[:len(key)-1], "damaged"},
		{"age-encryption.org/v1\n-> scrypt\n\x00\x01", "encrypted"},
		{armor.Header + "\nYWdl\n", "encrypted"},
		{"A\x00G\x00", "UTF-8"},
	} {
		if err := os.WriteFile(path, []byte(c.text), 0o600); err != nil {
			t.Fatal(err)
		}
		got, err := readIdentities(path)
		if c.refusal == "" {
			if err != nil || len(got) != 1 {
				t.Errorf("%.30q: %d keys, %v", c.text, len(got), err)
			}
		} else if err == nil || !strings.Contains(err.Error(), c.refusal) || !strings.Contains(err.Error(), path) ||
			strings.Contains(err.Error(), key[20:40]) {
			t.Errorf("%.30q: %v", c.text, err)
		}
	}
}
