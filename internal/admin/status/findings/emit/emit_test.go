package emit

import (
	"testing"

	"flotilla/client/protocol"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/util/phrase"
)

func TestEditedFindingLosesItsFacts(t *testing.T) {
	text := phrase.Of("node 1: %s", phrase.Detail("the secret bucket is full"))
	original := OnNode(1, findings.BackupFailing, text, phrase.Next("fix", "fix the cause"))
	found := []protocol.Finding{original, original, original}
	found[1].Text = "node 1: the backup fails"
	found[2].Next = "call the operator"

	DropStaleFacts(found)
	if found[0] != original {
		t.Errorf("the unedited finding became %+v", found[0])
	}
	for _, edited := range found[1:] {
		if edited.Facts != (findings.Facts{}) {
			t.Errorf("an edited finding keeps its facts: %+v", edited)
		}
	}
}
