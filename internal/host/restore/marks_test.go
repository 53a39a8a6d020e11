package restore

import (
	"path/filepath"
	"testing"

	"flotilla/catalog"
	"flotilla/internal/host/replica/owner"
)

func TestEmptyVolumesOfAnEarlierDirectoryLoseTheirMarks(t *testing.T) {
	cfg, earlier := newTestCluster(t, 1).config(t, 1), catalog.Identity{NodeID: 1, Generation: 7}
	for _, name := range nodeFolders {
		must(t, owner.Mark(filepath.Join(cfg.Dir, name), earlier))
	}
	restored, err := Run(t.Context(), cfg)
	must(t, err)
	for _, name := range nodeFolders {
		_, err := owner.Check(filepath.Join(cfg.Dir, name), restored.Identity)
		must(t, err)
	}
}
