package flotilla

import (
	"io/fs"
	"testing"
)

func TestErrorOfVetThatPanicsIsLeftToTheLeader(t *testing.T) {
	for _, noGoexit := range []bool{false, true} {
		vet := func([]byte) error { return (*fs.PathError)(nil) }
		h := &Host{cfg: Config{Vet: vet, NoGoexit: noGoexit}}
		needed := h.versionNeededBy("", nil)
		if needed != 0 {
			t.Errorf("NoGoexit %v: the command needs version %d", noGoexit, needed)
		}
	}
}
