package asidesave

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
)

func TestReplaceSparesAFileThatIsNoArchive(t *testing.T) {
	path := filepath.Join(t.TempDir(), "catalog.db")
	if err := os.WriteFile(path, []byte("a live file"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := Save(t.Context(), nil, Request{File: path, Replace: true}); !errors.Is(err, ErrNoArchive) {
		t.Errorf("the save ended with %v", err)
	}
}
