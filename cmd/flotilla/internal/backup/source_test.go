package backup

import (
	"fmt"
	"testing"

	"flotilla/catalog"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/snapshotstream"
)

func TestNewerFormatIsNotBlamedOnTheBucket(t *testing.T) {
	for _, cause := range []error{&catalog.FormatError{Found: 99, Known: 1}, &snapshotstream.VersionError{Version: 2}} {
		if e := exit.Classify(classifyBackupError(fmt.Errorf("read an object: %w", cause))); e.Name != "newer_format" {
			t.Errorf("%v gives the advice %q", cause, e.Hint)
		}
	}
}
