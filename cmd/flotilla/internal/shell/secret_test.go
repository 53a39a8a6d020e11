package shell

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// A token file gives the token that its author sees, or is refused with the cause.
func TestTokenFiles(t *testing.T) {
	path := filepath.Join(t.TempDir(), "token")
	for _, c := range []struct{ content, refusal string }{
		{"\n ab \r\n", ""},
		{"\ufeffab\n", ""},
		{"\xff\xfea\x00b\x00\r\x00\n\x00", ""},
		{"\xfe\xff\x00a\x00b", ""},
		{"\xfe\xff\x00a\x00", "U+FFFD"},
		{"a\x00b\x00", "UTF-16 without"},
		{"# note\rab\r", "several lines"},
		{"ab\u200b", "U+200B"},
		{"\ufeff\n", "0 bytes"},
		{strings.Repeat("a", maxTokenFileBytes+1), "more than"},
	} {
		if err := os.WriteFile(path, []byte(c.content), 0o600); err != nil {
			t.Fatal(err)
		}
		token, err := ReadHTTPToken(path)
		if c.refusal == "" && string(token) != "ab" ||
			c.refusal != "" && (err == nil || !strings.Contains(err.Error(), c.refusal)) {
			t.Errorf("%.30q: %.30q, %v; want refusal %q", c.content, token, err, c.refusal)
		}
	}
}

func TestDevFileOfAnotherUserIsNotTrusted(t *testing.T) {
	path := filepath.Join(t.TempDir(), ".flotilla-dev.json")
	if err := os.WriteFile(path, []byte("{}"), 0o644); err != nil {
		t.Fatal(err)
	}
	if text, err := ReadOwnFile(path, os.Geteuid()); text != "{}" {
		t.Errorf("its owner reads %q, %v", text, err)
	}
	text, err := ReadOwnFile(path, os.Geteuid()+1)
	if text != "" || err == nil || !strings.Contains(err.Error(), "not trusted") {
		t.Errorf("another user reads %q, %v", text, err)
	}
}
