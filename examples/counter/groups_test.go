package counter_test

import (
	"testing"
	"testing/synctest"

	"flotilla"
	"flotilla/examples/counter"
	"flotilla/integration/clustertest"
)

// note is a second machine, which remembers its last command.
type note struct{ text []byte }

func newNote(flotilla.GroupID) flotilla.StateMachine { return &note{} }

func (n *note) Apply(batch []flotilla.Command) ([][]byte, error) {
	for _, command := range batch {
		n.text = command.Data
	}
	return nil, nil
}

func (n *note) Query([]byte) ([]byte, error) { return n.text, nil }

// docs/reference/library.md quotes this test.
func TestEachGroupGetsItsMachine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		var cfg flotilla.Config
		cfg.Groups = 2
		cfg.NewMachine = func(id flotilla.GroupID) flotilla.StateMachine {
			if id == 2 {
				return newNote(id) // another machine of yours
			}
			return counter.New(id)
		}
		cfg.Kinds = map[string]flotilla.Kind{"note": {New: newNote}}
		node := clustertest.Start(t, 3, cfg).Node(1)

		// Once the node is ready:
		err := node.Admin().EnsureGroup(ctx, 3, "note", nil) // nil lets flotilla choose the nodes
		if err != nil {
			t.Fatal(err)
		}

		for id, want := range map[flotilla.GroupID]string{1: "1", 2: "visits", 3: "visits"} {
			if _, err := node.Group(id).ProposeWait(ctx, []byte("visits")); err != nil {
				t.Fatal(err)
			}
			got, err := node.Group(id).Query(ctx, []byte("visits"))
			if err != nil || string(got) != want {
				t.Errorf("group %d answers %q, %v; want %s", id, got, err, want)
			}
		}
	})
}
