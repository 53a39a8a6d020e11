package cluster

import (
	"testing"
	"time"

	"flotilla/cmd/flotilla/internal/backup"
	"flotilla/cmd/flotilla/internal/progress"
	"flotilla/internal/testutil/testenv"
	"flotilla/internal/util/textutil"
)

var must = testenv.Must

func TestWhatIsPrintedIsRead(t *testing.T) {
	now := time.Date(2026, 3, 1, 0, 0, 0, 0, time.FixedZone("", -3*3600))
	for _, layout := range []string{backup.TimeLayout, time.RFC3339Nano, time.DateTime, time.DateOnly} {
		if got, ok := textutil.ParseTime(now.Format(layout), now); !ok || !got.Equal(now) {
			t.Errorf("%s is read as %v", now.Format(layout), got)
		}
	}

	for n := int64(3); n < 1<<45; n <<= 3 {
		for _, text := range []string{progress.Size(n), textutil.FormatSize(n)} {
			if got, _ := textutil.ParseSize(text); got != n {
				t.Errorf("%s is read as %d", text, got)
			}
		}
	}
}
