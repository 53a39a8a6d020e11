package bucket_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"flotilla/server/backup/bucket"
)

func TestTrialLeavesABareMountPointBare(t *testing.T) {
	for _, below := range []string{"", "new/backups"} {
		mountPoint := t.TempDir()
		b, err := bucket.Open(bucket.Location{URL: filepath.Join(mountPoint, below)}, nil)
		must(t, err)
		trial, err := bucket.BeginTrial(b)
		must(t, err)
		scratch, err := bucket.Open(bucket.Location{URL: trial.URL}, nil)
		must(t, err)
		put(t, scratch, "a/b/c")

		// This is also the state in which a crash leaves the directory.
		wantError(t, "Put", b.Put(t.Context(), "a/b/c", strings.NewReader("")), "not the backup's directory")
		_, err = list(t.Context(), b, "a/")
		wantError(t, "List", err, "is empty: it has no backup")

		trial.End()
		if left, err := os.ReadDir(mountPoint); err != nil || len(left) > 0 {
			t.Errorf("the trial in %q has left %v: %v", below, left, err)
		}
	}
}

func TestPreparedBucketNeedsNoTrial(t *testing.T) {
	eachKind(t, func(t *testing.T, b bucket.Bucket) {
		if trial, err := bucket.BeginTrial(b); trial != nil || err != nil {
			t.Errorf("it gets the trial %+v: %v", trial, err)
		}
	})
}
