package app

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"strings"
	"syscall"
	"testing"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/quictransport/pki"
	"flotilla/raft/logstore"
	"flotilla/raft/wire"
)

// TestClassify holds the table of exit codes: whatever happens ends with one of them, however deep
// it is wrapped.
func TestClassify(t *testing.T) {
	for _, tc := range []struct {
		err  error
		code int
		name string
	}{
		{errors.New("a bug"), exit.Internal, ""},
		{cmdline.Usagef("hint")("wrong"), exit.Usage, ""},
		{&flotilla.ConfigError{Text: "x"}, exit.Usage, ""},
		{flotilla.ErrNotBorn, exit.Usage, ""},
		{&flotilla.ContradictionError{Setting: "groups"}, exit.Usage, "contradiction"},
		{&catalog.InUseError{PID: 7}, exit.Unavailable, "in_use"},
		{logstore.ErrInUse, exit.Unavailable, "in_use"},
		{context.DeadlineExceeded, exit.Unavailable, "timeout"},
		{&net.OpError{Op: "listen", Net: "udp", Err: os.NewSyscallError("bind", syscall.EADDRINUSE)}, exit.Unavailable, "port_busy"},
		{&net.OpError{Op: "dial", Net: "udp", Err: errors.New("no route")}, exit.Unavailable, "network"},
		{&wire.Error{Code: wire.CodeNoLeader}, exit.Unavailable, "no_leader"},
		{&wire.Error{Code: wire.CodeUnknownOutcome}, exit.Unknown, "outcome_unknown"},
		{&wire.Error{Code: wire.CodeStaleEpoch}, exit.Refused, "stale_epoch"},
		{&wire.Error{Code: wire.CodeTooLarge}, exit.Usage, "too_large"},
		{&client.Error{Code: "not_found", Class: protocol.ClassPrecondition}, exit.Precondition, "not_found"},
		{fmt.Errorf("%w: EIO", wire.ErrFenced), exit.Unhealthy, "fenced_log"},
		{&pki.Error{Fault: pki.FaultKeyMode, Path: "x"}, exit.Auth, "certificate"},
		{&flotilla.UnsafeError{What: "x"}, exit.Refused, "unsafe"},
		{&catalog.FormatError{Found: 9}, exit.Refused, "newer_format"},
		{&logstore.FormatError{File: "x"}, exit.Refused, "format"},
		{&logstore.CorruptionError{File: "x"}, exit.Corrupt, ""},
		{&catalog.CorruptionError{File: "x"}, exit.Corrupt, ""},
		{fmt.Errorf("node 3: %w", flotilla.ErrRemoved), exit.Removed, ""},
		{context.Canceled, exit.Interrupted, ""},
	} {
		e := exit.Classify(fmt.Errorf("open: %w", errors.Join(tc.err, nil)))
		if e.Code != tc.code || e.Name != tc.name {
			t.Errorf("%v: exit code %d named %q, want %d named %q", tc.err, e.Code, e.Name, tc.code, tc.name)
		}
		if exit.ClassName(e.Code) == "" || exit.ClassName(e.Code)[:min(6, len(exit.ClassName(e.Code)))] == "class_" {
			t.Errorf("exit code %d has no class", e.Code)
		}
	}
}

// A node that awaits its cluster's first start refuses the dial. One that has run lets a client in.
func TestOnlyAClusterThatHasRunIsAdvisedARecovery(t *testing.T) {
	noLeader := &wire.Error{Code: wire.CodeNoLeader}
	for op, advised := range map[string]bool{"dial": false, "create keyspace": true} {
		hint := exit.Classify(&client.Error{Op: op, Err: noLeader, Problem: protocol.ProblemOf(noLeader)}).Hint
		if strings.Contains(hint, "cluster recover") != advised || strings.Contains(hint, "cut off") != advised {
			t.Errorf("%s: the hint is %q", op, hint)
		}
	}
}

// The hint of `offline verify` is to start the node, so a start that has timed out waiting for its
// peers must not point back there.
func TestDamagedLogWithoutPeersPointsToThePeers(t *testing.T) {
	e := exit.Classify(errors.Join(&logstore.CorruptionError{File: "x"}, context.DeadlineExceeded))
	if e.Code != exit.Corrupt || !strings.Contains(e.Hint, "start the other nodes") {
		t.Errorf("exit code %d, hint %q", e.Code, e.Hint)
	}
}
