package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestDevFileOfAnotherUserIsNotTrusted(t *testing.T) {
	path := filepath.Join(t.TempDir(), devFileName)
	if err := os.WriteFile(path, []byte("{}"), 0o644); err != nil {
		t.Fatal(err)
	}
	if text, err := readOwnFile(path, os.Geteuid()); text != "{}" {
		t.Errorf("its owner reads %q, %v", text, err)
	}
	if text, err := readOwnFile(path, os.Geteuid()+1); text != "" || err == nil || !strings.Contains(err.Error(), "not trusted") {
		t.Errorf("another user reads %q, %v", text, err)
	}
}
