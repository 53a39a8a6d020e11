package level

import (
	"fmt"
	"strconv"
	"strings"
)

// Machine says how far a cluster has got with the versions of the embedding program's own state
// machines. Such a version is a second number beside the level, which belongs to the program.
// DESIGN.md#machine-versions has the reasons.
//
// These invariants hold:
//   - Neither field ever falls, and Usable is at most Required.
//   - In a running cluster, Usable reaches a version only after every node has stored that the
//     version is Required. So no node holds a command that is newer than its own catalog requires.
type Machine struct {
	// Required is the version that every node's program must know. Older programs are refused.
	Required uint32
	// Usable is the highest version whose commands may enter a log.
	Usable uint32
}

// Max returns the higher value of each field.
func (m Machine) Max(o Machine) Machine {
	return Machine{Required: max(m.Required, o.Required), Usable: max(m.Usable, o.Usable)}
}

// A node registers its machine version at the end of its program's version, as in "1.4+m:2". Older
// releases store and show that text unread.
const (
	machineSuffix = "+m:"
	// maxMarked leaves space, in the 64 characters of a version, for the catalog's own suffixes.
	maxMarked = 48
)

// MarkMachine adds the suffix of a machine version to a program's version, which is cut if it is
// long. The machine version 0 needs no suffix, unless the text happens to end like one.
func MarkMachine(version string, machine uint32) string {
	if machine == 0 && !strings.Contains(version, machineSuffix) {
		return version
	}
	suffix := fmt.Sprint(machineSuffix, machine)
	return version[:min(len(version), maxMarked-len(suffix))] + suffix
}

// MachineOf returns the number that MarkMachine has added to version, or 0. The catalog's own
// suffixes may follow it.
func MachineOf(version string) uint32 {
	_, suffix, found := strings.CutLast(version, machineSuffix)
	if !found {
		return 0
	}
	digits, _, _ := strings.Cut(suffix, "+")
	n, err := strconv.ParseUint(digits, 10, 32)
	if err != nil {
		return 0
	}
	return uint32(n)
}
