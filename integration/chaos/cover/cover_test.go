package cover

import (
	"maps"
	"testing"
)

func TestAFunctionIsEnteredIfAnyOfItRan(t *testing.T) {
	got := parse(`flotilla/mvcc/a.go:3:	*T.partly	20.0%
flotilla/mvcc/a.go:9:	never	0.0%
flotilla/mvcc/a.go:12:	empty	0.0%
total	(statements)	10.0%
`, `mode: atomic
flotilla/mvcc/a.go:9.14,10.2 1 0
flotilla/mvcc/a.go:12.15,12.16 0 10
`)
	want := map[string]bool{"mvcc/a.go:T.partly": true, "mvcc/a.go:never": false, "mvcc/a.go:empty": true}
	if !maps.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
