package catalog

import (
	"strings"
	"testing"

	"flotilla/internal/format/level"
)

func knowing(machine uint32) string { return MarkVersion(level.MarkMachine("v", machine)) }

func raiseMachine(required, usable uint32) RaiseLevel {
	return RaiseLevel{To: level.Top, Machine: level.Machine{Required: required, Usable: usable}}
}

func TestMachineVersionIsRequiredBeforeItIsUsable(t *testing.T) {
	c, path := bootstrapped(t)
	apply(t, c, 1, register(1, knowing(2)), register(2, knowing(3)), register(3, knowing(1)))
	invalid := Result{RefusedInvalid, uint64(level.Top)}
	tooLow := RaiseLevel{To: level.Version06, Machine: level.Machine{Required: 1}}
	wantResults(
		t,
		apply(t, c, 1, raiseMachine(2, 0), raiseMachine(1, 1), tooLow, register(3, knowing(2))),
		Result{RefusedVersion, 3},
		invalid,
		Result{RefusedInvalid, uint64(level.Version06)},
		Result{Done, 5},
	)
	wantResults(
		t,
		apply(t, c, 1, raiseMachine(2, 0), raiseMachine(1, 2), raiseMachine(2, 2), raiseMachine(1, 1)),
		Result{Done, 0},
		invalid,
		Result{Done, 0},
		Result{Unchanged, 0},
	)
	if got := c.View().Machine(); got != (level.Machine{Required: 2, Usable: 2}) {
		t.Errorf("the cluster is at %+v", got)
	}

	joiner := AdmitNode{ID: 9, Generation: 5, Addr: "a:9", Version: knowing(1)}
	refused := Result{RefusedVersion, 5}
	wantResults(t, apply(t, c, 1, register(3, knowing(1)), joiner, ReplaceNode{joiner}), refused, refused, refused)
	wantRoundTrips(t, c, path)
}

func TestMachineVersionSurvivesAnyVersionText(t *testing.T) {
	for _, text := range []string{"", "1.4", "1.4+m:9", strings.Repeat("v", maxVersion)} {
		for _, machine := range []uint32{0, 2, 1<<32 - 1} {
			registered := new(View).VersionToRegister(MarkVersion(level.MarkMachine(text, machine)))
			var n Node
			n.parseVersion(registered)
			isKept := level.MachineOf(n.Version) == machine && level.MachineOf(registered) == machine
			if !ValidVersion(registered) || !isKept || n.Level() != level.Top {
				t.Errorf("%q with machine version %d is registered as %q", text, machine, registered)
			}
		}
	}
}
