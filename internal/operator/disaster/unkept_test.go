//go:build integration

package disaster

import (
	"strings"
	"testing"

	"flotilla/internal/admin/ops"
	"flotilla/raft/wire"
)

func TestFilesThatAreNotSetAsideAreNotSaidToBe(t *testing.T) {
	r := &run{}
	r.Groups = []ops.GroupRecovery{
		{Group: 1, Keyspace: "lost", SetAsideAt: []wire.NodeID{1}, Problem: "use `flotilla aside save`"},
		{Group: 2, Keyspace: "restored", SetAsideAt: []wire.NodeID{1}},
	}
	r.note(r.passedOverNotes()...)
	r.noteFailure("the backup is down")
	r.reportUnkept(map[wire.GroupID]string{1: "the disk is full", 2: "the disk is full"})
	r.noteFailure("")

	if problem := r.Groups[0].Problem; !strings.Contains(problem, "disk is full") || strings.Contains(problem, "save") {
		t.Errorf("the group that is left alone has the problem %q", problem)
	}
	if problem := r.Groups[1].Problem; problem != "" {
		t.Errorf("the group whose restore tries again has the problem %q", problem)
	}
	if len(r.Notes) != 1 || strings.Contains(r.Notes[0], "lost") || !strings.Contains(r.Notes[0], "restored") {
		t.Errorf("the notes are %q", r.Notes)
	}
}
