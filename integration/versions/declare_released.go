//go:build released

package versions

import "flotilla"

// Declare does nothing, because a released program has neither a machine version nor a Vet.
func Declare(*flotilla.Config, uint32) {}

// InUse returns the version of a program that declares none.
func InUse(*flotilla.Host) uint32 { return 0 }
