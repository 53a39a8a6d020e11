package hooks

import (
	"context"
	"errors"
	"io"
	"log/slog"

	"flotilla/client/protocol"
	"flotilla/internal/admin/repairapi"
	"flotilla/internal/host/steward"
	"flotilla/internal/util/budget"
	"flotilla/internal/util/guard"
	"flotilla/raft/wire"
)

// None returns the Keyspaces of a program that has none. It admits everything, retains no log
// entries, and refuses the operations on keyspaces. Its guard writes to log, and freeBytes supplies
// its Room.
func None(log *slog.Logger, freeBytes func() (int64, error)) Keyspaces {
	return none{panics: &guard.Guard{Log: log}, freeBytes: freeBytes}
}

type none struct {
	panics    *guard.Guard
	freeBytes func() (int64, error)
}

func (none) Restore(context.Context, string, io.Reader, protocol.RestoreOptions) (protocol.Imported, error) {
	return protocol.Imported{}, steward.ErrProgramLacksKeyspaces
}

func (none) Export(context.Context, string, io.Writer) (int64, error) {
	return 0, steward.ErrProgramLacksKeyspaces
}

func (none) Hash(context.Context, string) (StateHash, error) {
	return StateHash{}, steward.ErrProgramLacksKeyspaces
}

func (none) Delete(context.Context, string, steward.Removal) (string, error) {
	return "", steward.ErrProgramLacksKeyspaces
}

func (none) DeleteGroup(context.Context, wire.GroupID, bool) error {
	return steward.ErrProgramLacksKeyspaces
}

func (n none) Guard() *guard.Guard                          { return n.panics }
func (none) Memory(wire.GroupID) *budget.Account            { return nil }
func (none) ReusesNames() bool                              { return false }
func (none) Hosts() []string                                { return nil }
func (none) Mender() repairapi.FileRepairer                 { return nil }
func (none) Identify(wire.ClusterID)                        {}
func (none) Scrub(func(int) error) (int64, int, error)      { return 0, 0, nil }
func (none) FileIndex(wire.GroupID) wire.Index              { return 0 }
func (none) SetAsideIfForeign(wire.GroupID) error           { return nil }
func (none) AdmitKeyspace(context.Context) error            { return nil }
func (none) AdmitEntry(context.Context, wire.GroupID) error { return nil }
func (none) Advance(context.Context, wire.GroupID) error    { return errors.ErrUnsupported }
func (none) ShortOfRoom() map[wire.GroupID]int64            { return nil }
func (none) FullNodes() []wire.NodeID                       { return nil }
func (none) LogNeededAfter(wire.GroupID) (wire.Index, bool) { return 0, false }

func (none) AdmitSnapshot(wire.GroupID, wire.Index, int64) error { return nil }

func (none) SetWriter(string) {}

func (none) Tend(context.Context) {}

func (none) SetAsideUnlessWrittenBy(wire.GroupID, func(string) bool) error { return nil }

func (n none) Room() (int64, map[wire.GroupID]int64, error) {
	freeBytes, err := n.freeBytes()
	return freeBytes, map[wire.GroupID]int64{}, err
}
