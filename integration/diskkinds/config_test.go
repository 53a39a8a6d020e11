package diskkinds_test

import (
	"fmt"
	"strings"
	"testing"

	"flotilla"
)

func TestValidateChecksEachKind(t *testing.T) {
	type (
		kinds     = map[string]flotilla.Kind
		diskKinds = map[string]flotilla.DiskKind
	)
	vet := func([]byte) error { return nil }
	create := func(flotilla.GroupID) flotilla.StateMachine { return nil }
	open := newMonitor(t).Open
	for name, test := range map[string]struct {
		cfg  flotilla.Config
		want string
	}{
		"a kind beside Config.Vet": {
			flotilla.Config{NewMachine: create, MachineVersion: 1, Vet: vet, Kinds: kinds{"a": {New: create}}},
			`kind "a" has no Vet`,
		},
		"a disk kind beside Config.Vet": {
			flotilla.Config{MachineVersion: 1, Vet: vet, DiskKinds: diskKinds{"": {Open: open}, "a": {Open: open}}},
			`kind "a" has no Vet`,
		},
		"no machine version": {
			cfg: flotilla.Config{NewMachine: create, Vet: vet, Kinds: kinds{"a": {New: create}}},
		},
		"only the Vet of a disk kind": {
			cfg: flotilla.Config{
				NewMachine: create, MachineVersion: 1, DiskKinds: diskKinds{"a": {Open: open, Vet: vet}},
			},
		},
		"two default Vets": {
			flotilla.Config{Vet: vet, DiskKinds: diskKinds{"": {Open: open, Vet: vet}}}, "not both",
		},
		"two default machines": {
			flotilla.Config{NewMachine: create, DiskKinds: diskKinds{"": {Open: open}}}, "set only one",
		},
		"no default machine": {flotilla.Config{DiskKinds: diskKinds{"a": {Open: open}}}, "no state machines"},
		"no Open":            {flotilla.Config{DiskKinds: diskKinds{"": {}}}, "needs Open"},
		"one name twice": {
			flotilla.Config{
				NewMachine: create, Kinds: kinds{"a": {New: create}}, DiskKinds: diskKinds{"a": {Open: open}},
			},
			"in both",
		},
	} {
		test.cfg.Dir = "data"
		err := test.cfg.Validate()
		if (err == nil) != (test.want == "") || !strings.Contains(fmt.Sprint(err), test.want) {
			t.Errorf("%s: got %v, want %q", name, err, test.want)
		}
	}
}

func TestVetGuardsADiskKind(t *testing.T) {
	run(t, func(t *testing.T, c *cluster) {
		refuse := func(text string) func([]byte) error {
			return func([]byte) error { return fmt.Errorf("refused by %s", text) }
		}
		c.change = func(_ flotilla.NodeID, cfg *flotilla.Config) {
			cfg.Vet = refuse("the default")
			cfg.DiskKinds[kind] = flotilla.DiskKind{Open: c.Open, Vet: refuse("the kind")}
		}
		c.start(1)
		for group, want := range map[flotilla.GroupID]string{1: "the default", c.createGroup(): "the kind"} {
			_, err := c.Node(1).Group(group).ProposeWait(c.ctx(), []byte("x"))
			if !strings.Contains(fmt.Sprint(err), want) {
				t.Errorf("group %d: got %v, want a refusal by %s", group, err, want)
			}
		}
	})
}
