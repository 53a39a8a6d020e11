//go:build integration

package contents

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"flotilla/internal/testutil/testenv"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/records"
)

// The earlier timeline has an object from just after the beginning of its successor.
func TestOnlyARecoveryExcusesALateWriter(t *testing.T) {
	for name, c := range map[string]struct {
		markers     []string
		isAlongside bool
	}{
		"recovery of a keyspace":  {[]string{"recoveries/gone-2-1"}, false},
		"recovery of group 0":     {[]string{"forks/1", "recoveries/left-7"}, false},
		"revert after a recovery": {[]string{"forks/1", "recoveries/7", "recoveries/left-7"}, true},
		"revert after a restore":  {[]string{"forks/1"}, true},
	} {
		dir := t.TempDir()
		b, err := bucket.Open(bucket.Location{URL: dir}, nil)
		testenv.Must(t, err)
		defer b.Close()
		id, now := records.NewTimelineID(), time.Now()
		for _, marker := range c.markers {
			file := filepath.Join(dir, id.String(), marker)
			testenv.Must(t, errors.Join(os.MkdirAll(filepath.Dir(file), 0o700), os.WriteFile(file, nil, 0o600)))
		}
		earlier := Timeline{ID: id.String(), Last: now.Add(time.Second)}
		later := Timeline{ID: records.NextTimelineID(id).String(), Began: now}
		if got, err := ranAlongside(t.Context(), b, earlier, later); got != c.isAlongside || err != nil {
			t.Errorf("%s: the lives ran alongside: %t, %v", name, got, err)
		}
	}
}
