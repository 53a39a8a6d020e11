package backup

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/server/backup"
)

func TestATimeIsDescribedInUTCAndAsItWasRead(t *testing.T) {
	for want, at := range map[string]time.Time{
		"2026-03-01T12:00:00.000Z":                              time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC),
		"2026-03-01T12:00:00.0015Z":                             time.Date(2026, 3, 1, 12, 0, 0, 1_500_000, time.UTC),
		"2026-03-01T11:00:00.000Z (2026-03-01 12:00:00 +01:00)": time.Date(2026, 3, 1, 12, 0, 0, 0, time.FixedZone("CET", 3600)),
	} {
		if got := describeTime(at); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}

func TestAdviceNamesTheRevisionFlagOfTheCommand(t *testing.T) {
	advice := classifyBackupError(fmt.Errorf("%w: restore it with --revision 4 or --revision 6", backup.ErrNoMoment))
	got := exit.Classify(withRevisionFlag(advice, "--to-revision"))
	want := "not found in the backup: restore it with --to-revision 4 or --to-revision 6"
	if got.Error() != want || got.Code != exit.Precondition || !errors.Is(got, backup.ErrNoMoment) {
		t.Errorf("got %+v, want %q", got, want)
	}
}
