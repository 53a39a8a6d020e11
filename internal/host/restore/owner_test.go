package restore

import (
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"flotilla/internal/testutil/testenv"
)

func TestRestoreByRootKeepsTheOwnerOfTheDirectory(t *testing.T) {
	const service = 4001
	cfg := newTestCluster(t, 1).config(t, 1)
	top := filepath.Dir(cfg.Dir)
	must(t, os.Mkdir(top, 0o700))
	err := os.Chown(top, service, service)
	testenv.Require(t, err == nil, "root, to give files away: %v", err)

	_, err = Run(t.Context(), cfg)
	must(t, err)
	must(t, filepath.Walk(top, func(path string, info fs.FileInfo, err error) error {
		if err == nil && info.Sys().(*syscall.Stat_t).Uid != service {
			t.Errorf("%s does not belong to the service", path)
		}
		return err
	}))
}
