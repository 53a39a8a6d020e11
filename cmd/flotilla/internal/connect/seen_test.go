package connect

import (
	"io"
	"strings"
	"testing"

	"flotilla/client/declared"
	"flotilla/cmd/flotilla/internal/shell"
)

func TestAnAnswerHoldsOnlyForTheTenantThatWasSeen(t *testing.T) {
	type holder = declared.Actual
	for name, c := range map[string]struct {
		before, now holder
		holds       bool
	}{
		"unchanged":      {holder{Group: 1, Tenant: 7}, holder{Group: 1, Tenant: 7}, true},
		"restored":       {holder{Group: 1, Tenant: 7}, holder{Group: 2, Tenant: 7}, true},
		"still free":     {holds: true},
		"another tenant": {holder{Group: 1, Tenant: 7}, holder{Group: 2, Tenant: 9}, false},
		"taken":          {now: holder{Group: 2, Tenant: 9}},
		"freed":          {before: holder{Group: 1, Tenant: 7}},
	} {
		sh := &shell.Shell{In: strings.NewReader("y\n"), Err: io.Discard, Interactive: true}
		sh.CheckAfterAnswers(func() error {
			return checkSameHolders([]string{"a"}, map[string]holder{"a": c.before}, map[string]holder{"a": c.now})
		})
		if err := sh.Confirm(t.Context(), "Delete a?"); (err == nil) != c.holds {
			t.Errorf("%s: %v", name, err)
		}
	}
}
