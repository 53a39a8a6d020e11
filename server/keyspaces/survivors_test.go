package keyspaces

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	"flotilla"
	"flotilla/raft/wire"
)

// scriptedReplica has its replies to progressService and staleExportService. Each is a revision or
// a wire.Code, and the last one repeats.
type scriptedReplica struct{ progress, exports []any }

// scriptedNodes are nodes 1 and up.
type scriptedNodes []scriptedReplica

func (s scriptedNodes) Call(_ context.Context, to flotilla.NodeID, service string, _ []byte) ([]byte, error) {
	script := map[string]*[]any{
		progressService.Name:    &s[to-1].progress,
		staleExportService.Name: &s[to-1].exports,
	}[service]
	if script == nil {
		return nil, nil
	}

	reply := (*script)[0]
	if len(*script) > 1 {
		*script = (*script)[1:]
	}

	revision, ok := reply.(int)
	switch {
	case !ok:
		return nil, &wire.Error{Code: reply.(wire.Code)}
	case service == progressService.Name:
		return progressService.Reply.Encode(replicaProgress{
			Index:    flotilla.Index(revision),
			Revision: int64(revision),
		}), nil
	}
	return staleExportService.Reply.Encode(exportHandle{Holder: to, Revision: int64(revision)}), nil
}

func TestStaleExportComesFromTheMostAdvancedSurvivor(t *testing.T) {
	const gone, full, unreachable = wire.CodeUnknownGroup, wire.CodeStorage, wire.CodeUnreachable
	const refusal = "node 1 has the newest state, revision 9"
	type replies = []any
	for name, c := range map[string]struct {
		progress, exports replies // of node 1
		other             any     // all answers of node 2
		want              string
	}{
		"the other is further":          {replies{5}, replies{5}, 9, "9 from node 2"},
		"one of two equals is removed":  {replies{9, gone}, replies{gone}, 9, "9 from node 2"},
		"one of two equals is full":     {replies{9}, replies{full}, 9, "9 from node 2"},
		"the best is removed":           {replies{9, gone}, replies{gone}, 5, "5 from node 2"},
		"it is removed while it writes": {replies{9, gone}, replies{full}, 5, "5 from node 2"},
		"it is rebuilt from nothing":    {replies{9, 1}, replies{1}, 5, "5 from node 2"},
		"it is full":                    {replies{9}, replies{full}, 5, refusal},
		"it is cut off":                 {replies{9, unreachable}, replies{unreachable}, 5, refusal},
		"it is cut off for a moment":    {replies{9, unreachable, 9}, replies{unreachable, unreachable, 9}, 5, "9 from node 1"},
		"it is busy":                    {replies{9}, replies{wire.CodeOverloaded, 9}, 5, "9 from node 1"},
		"its epoch has just changed":    {replies{wire.CodeStaleEpoch, 9}, replies{9}, 5, "9 from node 1"},
		"a node stays in another epoch": {replies{wire.CodeStaleEpoch}, nil, 5, "5 from node 2"},
		"a node is down or too old":     {replies{unreachable}, nil, 5, "5 from node 2"},
		"the last replica is removed":   {replies{9, gone}, replies{gone}, unreachable, "flotilla status names the cause"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				nodes := scriptedNodes{{c.progress, c.exports}, {replies{c.other}, replies{c.other}}}
				handle, err := exportFurthest(t.Context(), nodes, []flotilla.NodeID{1, 2}, 7)
				got := fmt.Sprintf("%d from node %d, %v", handle.Revision, handle.Holder, err)
				if !strings.Contains(got, c.want) {
					t.Errorf("got %s; want %s", got, c.want)
				}
			})
		})
	}
}

func TestSurvivorsAreRankedByTheirLogs(t *testing.T) {
	for name, c := range map[string]struct {
		ends map[flotilla.NodeID]logEnd
		want flotilla.NodeID
	}{
		"longer log":            {map[flotilla.NodeID]logEnd{1: {1, 8}, 2: {1, 9}}, 2},
		"later term":            {map[flotilla.NodeID]logEnd{1: {1, 20}, 2: {2, 9}}, 2},
		"old version is behind": {map[flotilla.NodeID]logEnd{2: {1, 9}}, 2},
		"old version is ahead":  {map[flotilla.NodeID]logEnd{2: {1, 7}}, 1},
	} {
		r := survivorSearch{progress: map[flotilla.NodeID]replicaProgress{1: {Index: 8}, 2: {}}, logEnds: c.ends}
		if got := r.best(); len(got) != 1 || got[0] != c.want {
			t.Errorf("%s: the best are %v", name, got)
		}
	}
}
