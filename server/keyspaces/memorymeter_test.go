package keyspaces

import (
	"testing"

	"flotilla/internal/util/budget"
)

func TestChangesOverdrawTheBudgetAndDelayOthers(t *testing.T) {
	const mib = 1 << 20
	all := budget.New(64 * mib)
	meter, other := &memoryMeter{account: all.Account()}, all.Account()
	if !meter.Stage(mib) || all.Used() < mib {
		t.Errorf("1 MiB of changes find no memory, or count as %d bytes", all.Used())
	}
	if meter.Stage(25*mib) || other.Reservation().TryTake(8*mib) == nil {
		t.Errorf("25 MiB of changes find memory, or leave 8 MiB to others: %d bytes are used", all.Used())
	}
	if !meter.Stage(mib) || other.Reservation().TryTake(8*mib) != nil {
		t.Errorf("once they are written, %d bytes stay used", all.Used())
	}
}
