package keyspaces

import (
	"strings"
	"testing"

	"flotilla/internal/util/budget"
)

func TestOversizedWatchGetsAdviceThatFitsAWatch(t *testing.T) {
	reason := tooLarge(7, &budget.Error{Needed: 70 << 20, Max: 64 << 20})
	for _, want := range []string{"70 MiB", "64 MiB", "--memory", "watch with fragments", "from revision 8"} {
		if !strings.Contains(reason, want) {
			t.Errorf("%q lacks %q", reason, want)
		}
	}
}
