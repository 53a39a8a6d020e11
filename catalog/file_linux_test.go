package catalog

import (
	"errors"
	"io/fs"
	"path/filepath"
	"strings"
	"testing"

	"flotilla/internal/testutil/testenv"
)

func TestAFileSystemWithoutHardLinksIsNamedAsTheCause(t *testing.T) {
	testenv.WithoutHardLinks(t)
	err := createFile(filepath.Join(t.TempDir(), "catalog.db"), currentFormat)
	if _, ok := errors.AsType[*fs.PathError](err); !ok || !strings.Contains(err.Error(), "hard links") {
		t.Errorf("got %v", err)
	}
}
