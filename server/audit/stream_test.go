package audit

import (
	"strings"
	"testing"
)

func TestLineSpellsOutHiddenCharacters(t *testing.T) {
	const text, want = "é\u202e\u009b\u200b", `"é\u202e\u009b\u200b"`
	line := string(appendLine(nil, Event{Target: text, Error: text, User: text, Subject: text}))
	if strings.Count(line, want) != 4 {
		t.Errorf("the line is %+q", line)
	}
}
