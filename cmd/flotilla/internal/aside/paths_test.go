package aside

import (
	"os"
	"path/filepath"
	"testing"

	"flotilla/internal/admin/ops"
	"flotilla/internal/testutil/testenv"
)

func TestPathOfTheLogNamesItsFolder(t *testing.T) {
	top := t.TempDir()
	t.Chdir(top)
	for _, dir := range []string{"data/aside/1", "other/aside/1"} {
		testenv.Must(t, os.MkdirAll(dir, 0o700))
	}
	items := []ops.Aside{{Path: "aside/1"}, {Path: "aside/11"}, {Path: "diverged/7.state"}}

	for _, c := range []struct {
		dir, typed, want string
		isCertain        bool
	}{
		{"", "aside/1/", "aside/1", true},
		{"", "/var/lib/flotilla/aside/1", "aside/1", false},
		{"", "flotilla-data/aside/11", "aside/11", false},
		{"", "/var/lib/flotilla/aside/2", "", false},
		{"", "/var/lib/beside/1", "", false},
		{"", "/var/lib/flotilla/aside/1/diverged/7.state", "", false},
		{"data", filepath.Join(top, "data/aside/1"), "aside/1", true},
		{filepath.Join(top, "data"), "data/aside/1", "aside/1", true},
		{"data", filepath.Join(top, "other/aside/1"), "", false},
	} {
		item, isCertain := target{dir: c.dir}.match(items, c.typed)
		if item.Path != c.want || isCertain != c.isCertain {
			t.Errorf("%q in %q names %q, for certain: %v", c.typed, c.dir, item.Path, isCertain)
		}
	}
}
