package backup

import (
	"errors"
	"fmt"
	"testing"

	"flotilla/catalog"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

func TestNewerFormatIsNotBlamedOnTheBucket(t *testing.T) {
	for _, cause := range []error{&catalog.FormatError{Found: 99, Known: 1}, &snapshotstream.VersionError{Version: 2}} {
		if e := exit.Classify(classifyBackupError(fmt.Errorf("read an object: %w", cause))); e.Name != "newer_format" {
			t.Errorf("%v gives the advice %q", cause, e.Hint)
		}
	}
}

func TestARefusalOfTheClusterIsNotBlamedOnTheBucket(t *testing.T) {
	refusal := fmt.Errorf("restore: %w", &wire.Error{Code: wire.CodeUnsafe, Detail: "the cluster is at upgrade level 9"})
	if e := exit.Classify(classifyBackupError(refusal)); e.Code != exit.Refused || e.Name != "unsafe" {
		t.Errorf("the refusal exits with %d, and the advice %q", e.Code, e.Hint)
	}
	if e := exit.Classify(classifyBackupError(errors.New("503 Slow Down"))); e.Code != exit.Unavailable {
		t.Errorf("an error of the bucket exits with %d", e.Code)
	}
}
