package exit

import (
	"strings"
	"testing"

	"flotilla/raft/wire"
)

func TestARefusalAfterAChangeIsNoRefusal(t *testing.T) {
	e := AfterChange(Classify(&wire.Error{Code: wire.CodeUnsafe, Detail: "the reason"}))
	if e.Code != Unknown || !strings.Contains(e.Error(), "the reason") || strings.Contains(e.Hint, "changed nothing") {
		t.Errorf("exit code %d: %v (%s)", e.Code, e, e.Hint)
	}
	if e := AfterChange(Classify(&wire.Error{Code: wire.CodeConflict})); e.Code != Precondition {
		t.Errorf("a conflict has become exit code %d", e.Code)
	}
}
