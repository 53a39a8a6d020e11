package tree

import (
	"errors"
	"fmt"
	"testing"
)

// A file whose nodes are intact may still lack a record. Reading it again proves nothing, so it
// must not count as intact.
func TestAMissingRecordStaysDamageAfterARecheck(t *testing.T) {
	err := Recheck("1.tree", fmt.Errorf("%w: record 5.0 is missing", ErrDamaged))
	if !errors.Is(err, ErrDamaged) {
		t.Errorf("a missing record: %v", err)
	}
	for _, passing := range []error{gone("1.tree"), errors.New("sync failed")} {
		if err := Recheck("1.tree", passing); err != nil {
			t.Errorf("%v is upheld: %v", passing, err)
		}
	}
}
