package undo_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"flotilla/internal/operator/undo"
	"flotilla/internal/testutil/testenv"
)

func TestNoValueReturnsUnderAnotherEncryptionKey(t *testing.T) {
	// Each write is KEY=ENCRYPTION, where "-" deletes. The undo selects the keys that end in "/x".
	cases := []struct {
		name, before, after string
		refused             bool
	}{
		{"rewritten under a new key", "secrets/a/x=key1", "secrets/a/x=key2", true},
		{"rewritten under the same key", "secrets/a/x=key1", "secrets/a/x=key1", false},
		{"rewritten under a name with colons", "secrets/a/x=key-T16:05:00Z", "secrets/a/x=key-T16:40:00Z", true},
		{"rewritten under the same such name", "secrets/a/x=key-T16:05:00Z", "secrets/a/x=key-T16:05:00Z", false},
		{"a ciphertext that begins like a name", "secrets/a/x=key1:a", "secrets/a/x=key1", false},
		{"rewritten in plain", "secrets/a/x=key1", "secrets/a/x=plain", true},
		{"rewritten encrypted", "secrets/a/x=plain", "secrets/a/x=key1", true},
		{"deleted", "secrets/a/x=key1 secrets/b/y=key1", "secrets/a/x=- configmaps/a/y=plain", false},
		{"deleted, then rotated", "secrets/a/x=key1 secrets/b/y=key1", "secrets/a/x=- secrets/b/y=key2", true},
		{"deleted, then half rotated", "secrets/a/x=key1 secrets/a/y=key1", "secrets/a/x=- secrets/a/z=key2", true},
		{"deleted, then turned on", "secrets/a/x=plain", "secrets/a/x=- secrets/b/y=key1", true},
		{"deleted, then turned off", "secrets/a/x=key1", "secrets/a/x=- secrets/b/y=plain", true},
		{"deleted beside an old plain one", "secrets/b/y=plain secrets/b/z=key1 secrets/a/x=key1", "secrets/a/x=-", false},
		{"the last encrypted one", "secrets/a/x=key1", "secrets/a/x=- configmaps/a/y=plain", true},
		{"the last plain one", "configmaps/a/x=plain", "configmaps/a/x=- secrets/a/y=key1", false},
		{"the last without a namespace", "nodes/x=plain namespaces/a=plain", "nodes/x=- secrets/a/y=key1", false},
		{"all is encrypted", "jobs/a/x=key1 pods/a/x=key1", "jobs/a/x=- pods/a/x=- pods/b/y=key1", false},
		{"only a deletion", "", "secrets/a/x=key2", false},
	}
	withKeyspace(t, func(t *testing.T, k keyspace) {
		for i, c := range cases {
			prefix := fmt.Sprintf("/plane%d/", i)
			var selected []string
			write := func(writes string) {
				for w := range strings.FieldsSeq(writes) {
					key, how, _ := strings.Cut(prefix+w, "=")
					if strings.HasSuffix(key, "/x") {
						selected = append(selected, key)
					}
					switch how {
					case "-":
						k.delete(key)
					case "plain":
						k.put(key, "k8s\x00", 0)
					default:
						k.put(key, fmt.Sprintf("k8s:enc:aescbc:v1:%s:\xff%d:ciphertext", how, len(selected)), 0)
					}
				}
			}
			write(c.before)
			saved := k.pairs(prefix)
			write(c.after)

			q := backTo(saved, undo.Keys(selected...))
			q.DeleteNewer = true
			plan := k.plan(q)
			err := plan.CheckEncryption(t.Context(), k)
			_, refused := errors.AsType[*undo.EncryptionError](err)
			if !refused {
				testenv.Must(t, err)
			}
			if refused != c.refused || plan.Writes() == 0 {
				t.Errorf("%s: %v gives %v", c.name, plan.Counts, err)
			}
		}
	})
}
