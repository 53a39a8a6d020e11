package backup

import (
	"strings"
	"testing"

	"flotilla/internal/format/mvccwire"
	"flotilla/internal/operator/undo"
)

func TestDifferenceShowsWhereLongValuesDiffer(t *testing.T) {
	same := strings.Repeat("€", 400)
	for name, test := range map[string]struct{ then, now, want string }{
		"short":        {"a", "b", "then: a\n    now: b"},
		"at the start": {"a" + same, "b", "then: a" + same[:3*199] + "... (1.2 KiB)\n    now: b"},
		"at the end":   {same + "a", same, "then: ..." + same[:51] + "a (1.2 KiB)\n    now: ..." + same[:51] + " (1.2 KiB)"},
	} {
		got := describeDifference(undo.Difference{
			Action: undo.Revert, Key: []byte("k"),
			Then: mvccwire.KeyValue{ModRevision: 2, Value: []byte(test.then)},
			Now:  mvccwire.KeyValue{ModRevision: 3, Value: []byte(test.now)},
		})
		if want := "revert    k\n    " + test.want; got != want {
			t.Errorf("%s:\n%s\nwant:\n%s", name, got, want)
		}
	}
}
