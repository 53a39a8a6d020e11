package phrase

import (
	"fmt"
	"testing"
)

func TestListsAreShortened(t *testing.T) {
	nameOf := func(id uint64) string { return map[uint64]string{7: "a", 8: "b"}[id] }
	var groups []uint64
	var tenants []string
	for id := range uint64(1004) {
		groups = append(groups, id)
		tenants = append(tenants, fmt.Sprintf("t%04d", id))
	}
	for want, p := range map[string]Phrase{
		"in keyspace a":                                   Of("in %s", Keyspaces([]string{"a"})),
		"keyspaces a and b are suspended":                 Of("%s are suspended", Keyspaces([]string{"b", "a"})),
		"5 keyspaces (a, b, c, ...)":                      Keyspaces([]string{"a", "b", "c", "d", "e"}),
		"1,004 keyspaces (t0000, t0001, t0002, ...): why": Of("%s: why", Keyspaces(tenants)),
		"keyspaces a and b, and of 4 other groups":        Of("%s, and of %d other groups", Keyspaces([]string{"a", "b"}), 4),
		"nodes 1, 2 and 3":                                Nodes([]uint64{1, 2, 3}),
		"between nodes 1 and 2":                           Of("between nodes %d and %d", 1, 2),
		"keyspace a":                                      Groups([]uint64{7}, nameOf),
		"keyspace a and groups 3 and 4":                   Groups([]uint64{3, 4, 7}, nameOf),
		"1,004 groups":                                    Groups(groups, nameOf),
		"groups 10 and 11":                                Groups([]uint64{10, 11}, nameOf),
		"node 1; nodes 2 and 3":                           Join([]Phrase{Nodes([]uint64{1}), Nodes([]uint64{2, 3})}, "; "),
	} {
		if p.Short != want {
			t.Errorf("got %q, want %q", p.Short, want)
		}
	}
}

func TestValuesDoNotDependOnWords(t *testing.T) {
	nodes := Nodes([]uint64{1, 2})
	if Of("%s fail: %v", nodes, "why").Values != Of("%s%s, because %v", Words("alas, "), nodes, "why").Values {
		t.Error("other words have changed the values")
	}
	if Of("%d and %d", 1, 23).Values == Of("%d and %d", 12, 3).Values {
		t.Error("different values are taken for the same")
	}
}

func TestStepNamesASingleKeyspace(t *testing.T) {
	step := Next("resume", "resume {keyspace}, whatever its NAME")
	if got := step.For("a"); got.String() != "resume a, whatever its NAME" || got.Target != "a" {
		t.Errorf("for one keyspace: %q, with the target %q", got, got.Target)
	}
	if got := step.For("a", "b"); got.String() != "resume NAME, whatever its NAME" || got.Target != "" {
		t.Errorf("for two keyspaces: %q, with the target %q", got, got.Target)
	}
	if got := Next("wait", "wait").For("a"); got.Target != "" {
		t.Errorf("a step that names no keyspace has the target %q", got.Target)
	}
}

func TestCounts(t *testing.T) {
	got := fmt.Sprintf("%s; %s; %s; %s", Plural(1, "key"), Plural(1004, "key"), Count(0, "key"), Count(1004, "key"))
	if want := "1 key; 1004 keys; 0 keys; 1,004 keys"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
