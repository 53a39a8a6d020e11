package hooks

import (
	"context"
	"errors"
	"io"

	"flotilla/client/protocol"
	"flotilla/internal/admin/repairapi"
	"flotilla/internal/host/steward"
	"flotilla/internal/util/budget"
	"flotilla/internal/util/guard"
	"flotilla/raft/wire"
)

// None stands in for the keyspaces of a program that has none. It admits everything, retains no log
// entries, and refuses the operations on keyspaces.
type None struct {
	// Panics is the result of Guard, and FreeBytes supplies that of Room.
	Panics    *guard.Guard
	FreeBytes func() (int64, error)
}

var _ Keyspaces = None{}

func (None) Restore(context.Context, string, io.Reader, protocol.RestoreOptions) (protocol.Imported, error) {
	return protocol.Imported{}, steward.ErrProgramLacksKeyspaces
}

func (None) Export(context.Context, string, io.Writer) (int64, error) {
	return 0, steward.ErrProgramLacksKeyspaces
}

func (None) Hash(context.Context, string) (StateHash, error) {
	return StateHash{}, steward.ErrProgramLacksKeyspaces
}

func (None) Delete(context.Context, string, steward.Removal) (string, error) {
	return "", steward.ErrProgramLacksKeyspaces
}

func (None) DeleteGroup(context.Context, wire.GroupID, bool) error {
	return steward.ErrProgramLacksKeyspaces
}

func (n None) Guard() *guard.Guard                          { return n.Panics }
func (None) Memory(wire.GroupID) *budget.Account            { return nil }
func (None) ReusesNames() bool                              { return false }
func (None) Hosts() []string                                { return nil }
func (None) Mender() repairapi.FileRepairer                 { return nil }
func (None) Identify(wire.ClusterID)                        {}
func (None) Scrub(func(int) error) (int64, int, error)      { return 0, 0, nil }
func (None) FileIndex(wire.GroupID) wire.Index              { return 0 }
func (None) SetAsideIfForeign(wire.GroupID) error           { return nil }
func (None) AdmitKeyspace(context.Context) error            { return nil }
func (None) AdmitEntry(context.Context, wire.GroupID) error { return nil }
func (None) Advance(context.Context, wire.GroupID) error    { return errors.ErrUnsupported }
func (None) ShortOfRoom() map[wire.GroupID]int64            { return nil }
func (None) FullNodes() []wire.NodeID                       { return nil }
func (None) LogNeededAfter(wire.GroupID) (wire.Index, bool) { return 0, false }

func (None) AdmitSnapshot(wire.GroupID, wire.Index, int64) error { return nil }

func (None) SetWriter(string) {}

func (None) SetAsideUnlessWrittenBy(wire.GroupID, func(string) bool) error { return nil }

func (n None) Room() (int64, map[wire.GroupID]int64, error) {
	freeBytes, err := n.FreeBytes()
	return freeBytes, map[wire.GroupID]int64{}, err
}
