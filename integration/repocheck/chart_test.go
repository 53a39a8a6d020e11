package repocheck_test

import (
	"bytes"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"testing"
)

// A link would break a copy of the chart's folder. One in the other direction would break a
// download of the rules or the dashboard.
func TestChartHasCopiesAndNoLinks(t *testing.T) {
	const chart = "deploy/helm/flotilla"
	check(t, filepath.WalkDir(chart, func(name string, entry fs.DirEntry, err error) error {
		if err == nil && entry.Type()&fs.ModeSymlink != 0 {
			t.Errorf("%s is a link", name)
		}
		return err
	}))
	for _, source := range []string{"deploy/prometheus/alerts.yaml", "deploy/grafana/dashboard.json"} {
		want, err := os.ReadFile(source)
		check(t, err)
		got, err := os.ReadFile(path.Join(chart, "files", path.Base(source)))
		check(t, err)
		if !bytes.Equal(got, want) {
			t.Errorf("the chart's copy is out of date: run cp %s %s/files/", source, chart)
		}
	}
}
