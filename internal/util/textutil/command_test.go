package textutil

import (
	"os/exec"
	"strings"
	"testing"

	"flotilla/internal/testutil/testenv"
)

func TestShellWordQuotesOnlyWhereNeeded(t *testing.T) {
	for word, want := range map[string]string{
		"/srv/données-1": "/srv/données-1",
		"":               "''",
		"my dir":         "'my dir'",
		"[::1]:7400":     "'[::1]:7400'",
		"~":              "'~'",
		"it's $HOME":     `'it'\''s $HOME'`,
		"a\n1":           `$'a\0121'`,
	} {
		if got := ShellWord(word); got != want {
			t.Errorf("%q is written %s, want %s", word, got, want)
		}
	}
}

func TestShellReadsACommandBack(t *testing.T) {
	bash := testenv.RequireProgram(t, "bash")
	words := []string{"", "Team  Backups", "it's", `a\b"c`, "*", "~", "$PATH", "a;b", "#", "a\tb'\\\n", "\xff\u202e7"}
	line := append(Command{"printf", `%s\0`}, words...).String()
	got, err := exec.Command(bash, "-c", line).Output()
	if want := strings.Join(words, "\x00") + "\x00"; err != nil || string(got) != want {
		t.Errorf("%s gives %q, want %q: %v", line, got, want, err)
	}
}
