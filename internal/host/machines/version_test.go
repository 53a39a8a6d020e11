package machines

import (
	"io/fs"
	"testing"

	"flotilla/internal/host/config"
	"flotilla/internal/host/datadir"
)

func TestErrorOfVetThatPanicsIsARefusal(t *testing.T) {
	for _, noGoexit := range []bool{false, true} {
		vet := func([]byte) error { return (*fs.PathError)(nil) }
		r := &Registry{dir: &datadir.Dir{Config: config.Config{Vet: vet, NoGoexit: noGoexit}}}
		needed, refusal := r.vetAtProposer("", nil)
		if needed != 0 || refusal == nil {
			t.Errorf("NoGoexit %v: the command needs version %d, and the refusal is %v", noGoexit, needed, refusal)
		}
	}
}
