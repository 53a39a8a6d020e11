package undo_test

import (
	"slices"
	"testing"

	"flotilla/internal/operator/undo"
)

func TestSelectionsOverlapAndNameWhatSelectsNothing(t *testing.T) {
	withKeyspace(t, func(t *testing.T, k keyspace) {
		keys := []string{"ns/team", "ns/team2", "pods/team/a", "pods/team/b", "pods/team2/a"}
		for _, key := range keys {
			k.put(key, "v", 0)
		}
		saved := k.pairs("")
		for _, key := range keys {
			k.delete(key)
		}
		k.put("newer", "v", 0)

		for _, c := range []struct {
			keys      undo.Selection
			want      string
			unmatched []string
		}{
			{undo.Keys("pods/team/b", "ns/team", "newer", "ns/team"), "keep newer recreate ns/team recreate pods/team/b", nil},
			{undo.Keys("a", "ns/", "ns/team2", "z"), "recreate ns/team2", []string{"a", "ns/", "z"}},
			{undo.Prefixes("pods/team/b", "pods/team/", "pods/team/"), "recreate pods/team/a recreate pods/team/b", nil},
			{
				undo.Prefixes("ns/", "ns/t", "ns/s", "ns/u", "pod/"),
				"recreate ns/team recreate ns/team2",
				[]string{"ns/s", "ns/u", "pod/"},
			},
		} {
			plan := k.plan(backTo(saved, c.keys))
			expectActions(t, plan.Differences(), c.want)
			if !slices.Equal(plan.Unmatched, c.unmatched) {
				t.Errorf("%v: %q select nothing, want %q", c.keys, plan.Unmatched, c.unmatched)
			}
		}
	})
}
