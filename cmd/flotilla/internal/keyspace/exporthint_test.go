package keyspace

import (
	"errors"
	"strings"
	"testing"

	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/raft/wire"
)

func TestExportAdvisesARecoveryOnlyWithoutALeader(t *testing.T) {
	for cause, want := range map[error]bool{
		&wire.Error{Code: wire.CodeNoLeader, Group: 2}:   true,
		&wire.Error{Code: wire.CodeOverloaded, Group: 2}: false,
		&wire.Error{Code: wire.CodeStorage, Group: 2}:    false,
		errors.New("replies are not read"):               false,
	} {
		e := &client.Error{Class: protocol.ClassUnavailable, Err: cause}
		_ = withRecoveryHint(e)
		if strings.Contains(e.Hint, "cluster recover") != want {
			t.Errorf("%v has the hint %q", cause, e.Hint)
		}
	}
}
